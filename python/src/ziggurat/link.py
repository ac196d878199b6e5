"""The connection to the child `zg executor`, which manages the jobs and streams of one executor."""

from __future__ import annotations

import contextlib
import json
import os
import socket
import subprocess
import tempfile
import weakref
from collections import OrderedDict
from typing import Any, Iterable

from . import shipping
from .call import Blob
from .error import ZigguratError
from .project import Project
from .worker import frames
from .zg import error_of

# Seconds that `zg` gets to cancel its jobs, before this process continues without it.
_CANCEL_SECONDS = 3
# Limits on the blobs that are kept for later calls.
_BLOBS_SIZE_MAX = 1 << 30
_BLOBS_MAX = 4_096
_BLOB_PIECE_SIZE = 4 << 20

_links: weakref.WeakSet[Link] = weakref.WeakSet()


class Link:
    """Only one thread may send and receive. Any may close it."""

    def __init__(self, project: Project, command: list[str]) -> None:
        zg = project.client.zg()
        if zg is None:
            raise ValueError(f"an executor needs zg, which {project.client.why_no_zg()}")

        self.socket, other = socket.socketpair()
        self._errors = tempfile.TemporaryFile()
        with other:
            self._child = zg.start_detached(
                "executor", socket=other, errors=self._errors, unset=project.unset
            )
        self._received = bytearray()
        # The blobs that `zg` has, the least recently used first.
        self._blobs: OrderedDict[str, Blob] = OrderedDict()
        self._blobs_size = 0
        _links.add(self)

        request = project.request()
        definition = {"request": request, "command": command, "variables": project.variables()}
        self.send(frames.START, json.dumps(definition, default=os.fspath).encode())
        self.send(frames.BLOB, shipping.CODE_NAME.encode(), shipping.code())

    def send(self, kind: int, *parts: Any) -> None:
        # If `zg` has ended, `receive` reports why.
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            self.socket.sendall(frames.frame(kind, *parts), socket.MSG_NOSIGNAL)

    def send_to(self, process: int, blobs: list[Blob], content: bytes) -> None:
        """Sends frames to a process, after their blobs."""
        names = self._store(blobs)
        header = frames.SEND_HEADER.pack(process, len(names))
        self.send(frames.SEND, header, "".join(names).encode(), content)

    def want(self, count: int, name: str, shared: list[Blob]) -> None:
        """Requests this many processes. New ones get the `shared` blobs through storage."""
        blobs = [shipping.CODE_NAME, *self._store(shared)]
        self.send(frames.WANT, json.dumps({"count": count, "name": name, "blobs": blobs}).encode())

    def _store(self, blobs: Iterable[Blob]) -> list[str]:
        needed = {blob.name: blob for blob in blobs}
        for name, blob in needed.items():
            if name not in self._blobs:
                content = memoryview(blob.content)
                for offset in range(0, len(content), _BLOB_PIECE_SIZE):
                    piece = content[offset : offset + _BLOB_PIECE_SIZE]
                    self.send(frames.BLOB, name.encode(), piece)
                self._blobs[name] = blob
                self._blobs_size += len(content)
            self._blobs.move_to_end(name)

        while len(self._blobs) > len(needed) and (
            self._blobs_size > _BLOBS_SIZE_MAX or len(self._blobs) > _BLOBS_MAX
        ):
            name, blob = self._blobs.popitem(last=False)
            self._blobs_size -= len(blob.content)
            self.send(frames.FORGET, name.encode())
        return list(needed)

    def receive(self) -> list[tuple[int, int, bytes]]:
        """Waits for bytes, and returns the kind, process and body of each complete frame."""
        try:
            content = self.socket.recv(1 << 18)
        except ConnectionResetError:
            content = b""
        if not content:
            raise self._error()

        self._received += content
        return [
            (kind, frames.PROCESS.unpack_from(body)[0], body[frames.PROCESS.size :])
            for kind, body in frames.take_frames(self._received)
        ]

    def _error(self) -> ZigguratError:
        self._child.wait()
        self._errors.seek(0)
        return error_of(self._errors.read(), self._child.returncode)

    def close(self) -> None:
        """Makes `zg` cancel all jobs and end."""
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._child.wait(_CANCEL_SECONDS)

    def __del__(self) -> None:
        for resource in ("socket", "_errors"):
            if hasattr(self, resource):
                getattr(self, resource).close()


def _close_inherited() -> None:
    """`zg` detects that this program has exited when its socket closes."""
    for link in _links:
        link.socket.close()


os.register_at_fork(after_in_child=_close_inherited)
