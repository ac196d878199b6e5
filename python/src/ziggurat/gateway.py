"""Opens connections to a gateway: a child `zg` on a private socket, or a shared one at a URL.

A token is sent only to a port that has proved its identity: by TLS, or on loopback by belonging to
this user or to root.
"""

from __future__ import annotations

import contextlib
import http.client
import ipaddress
import json
import os
import socket
import struct
import subprocess
import tempfile
import threading
import weakref
from typing import Any, Optional
from urllib.parse import urlsplit

from .error import ZigguratError
from .zg import Zg, error_of

# The state of a listening socket in /proc/net/tcp.
_LISTENING = "0A"


class ChildGateway:
    """`zg ui` on a Unix socket. It acts with the key of `zg`, and ends with this object."""

    name = "zg ui"
    prefix = ""
    headers: dict[str, str] = {}

    def __init__(self, path: str, token: Optional[str]) -> None:
        self._lock = threading.Lock()
        self._start(Zg(path, token))

        # A later `zg cluster use` must not send files to one cluster, and jobs to another.
        self.zg = Zg(path, token, self._place["cluster"])
        self.identity = self._place["cluster"], token

    def _start(self, zg: Zg) -> None:
        with tempfile.TemporaryFile() as errors:
            child = zg.start("ui", "--socket", errors=errors)
            # Executors still use it in their own exit handler. It ends when the pipe closes.
            weakref.finalize(self, _stop, child).atexit = False

            line = child.stdout.readline()
            if not line:
                child.wait()
                errors.seek(0)
                raise error_of(errors.read(), child.returncode)
        self._place = json.loads(line)

    def connect(self, **options: Any) -> http.client.HTTPConnection:
        return _UnixConnection(self, **options)

    def open_socket(self) -> socket.socket:
        """Connects to the child, and starts another one if it was killed."""
        with self._lock:
            with contextlib.suppress(ConnectionRefusedError, FileNotFoundError):
                return _connect_to_own(self._place["socket"])
            self._start(self.zg)
            return _connect_to_own(self._place["socket"])


class SharedGateway:
    """A gateway at a URL, which needs a token."""

    def __init__(self, url: str, token: str) -> None:
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ValueError(f"'{url}' is not an address such as https://zg.example.org")

        self._kind = http.client.HTTPSConnection if parts.scheme == "https" else _LoopbackConnection
        self._host = parts.netloc
        self.name = f"the gateway at {parts.netloc}"
        self.prefix = parts.path.rstrip("/")
        self.headers = {"Authorization": f"Bearer {token}"}
        self.identity = url, token

    def connect(self, **options: Any) -> http.client.HTTPConnection:
        return self._kind(self._host, **options)


class _UnixConnection(http.client.HTTPConnection):
    def __init__(self, gateway: ChildGateway, **options: Any) -> None:
        super().__init__("localhost", **options)
        self._gateway = weakref.ref(gateway)

    def connect(self) -> None:
        self.sock = self._gateway().open_socket()
        self.sock.settimeout(self.timeout)


class _LoopbackConnection(http.client.HTTPConnection):
    """Plain HTTP, for a port of this machine that belongs to this user or to root."""

    def connect(self) -> None:
        super().connect()
        host, port = self.sock.getpeername()[:2]
        owners = _owners_of(port) if ipaddress.ip_address(host).is_loopback else set()
        if not owners or not owners <= {0, os.geteuid()}:
            self.close()
            raise ZigguratError(
                400,
                "gateway_unproved",
                f"the token is not sent to {self.host}:{port}, because it does not use TLS",
                "Use an https address, or unset ZG_URL to use the cluster of zg",
            )


def _owners_of(port: int) -> set[int]:
    """The users who have sockets at this port; none unless one of the sockets listens."""
    sockets = []
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        with contextlib.suppress(FileNotFoundError), open(table) as lines:
            sockets += [line.split() for line in lines]

    # The columns are the number, the local address, the remote one, the state, and later the user.
    at_port = [words for words in sockets if words[1].endswith(f":{port:04X}")]
    is_open = any(words[3] == _LISTENING for words in at_port)
    return {int(words[7]) for words in at_port if is_open}


def _connect_to_own(path: str) -> socket.socket:
    """Connects to a Unix socket of this user."""
    connection = socket.socket(socket.AF_UNIX)
    try:
        connection.connect(path)
        credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
        if struct.unpack("iII", credentials)[1] != os.geteuid():
            raise ConnectionRefusedError(f"{path} belongs to another user")
    except BaseException:
        connection.close()
        raise
    return connection


def _stop(child: subprocess.Popen) -> None:
    child.stdin.close()
    child.stdout.close()
    # A forked process may still hold the pipe.
    with contextlib.suppress(subprocess.TimeoutExpired):
        child.wait(0.2)
