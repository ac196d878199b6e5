"""Jobs, files and results, on the REST API of a gateway."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import tarfile
import tempfile
import threading
import time
import uuid
from pathlib import Path
from typing import Any, BinaryIO, Iterator, Optional, Union
from urllib.parse import quote, urlencode, urlsplit

# Responses after which the same request can succeed a moment later.
_BUSY = (429, 502, 503, 504)
_TRIES = 8
# Bytes of a file that are sent or received at a time.
_BLOCK_SIZE = 1 << 20


class ZigguratError(Exception):
    """A request that failed. `status` is the HTTP status, or 0 without a response. `code` is a stable error code."""

    def __init__(self, status: int, code: str, message: str, hint: str = "") -> None:
        super().__init__(f"{message}. {hint}" if hint else message)
        self.status, self.code = status, code

    @property
    def is_temporary(self) -> bool:
        """True if the same request may succeed later."""
        return self.status == 0 or self.status in _BUSY


class Client:
    """A connection to a cluster.

    `url` is the address of its gateway [default: $ZG_URL], and `token` comes from `zg token new` [default: $ZG_TOKEN].
    Threads can share a client.
    """

    def __init__(self, url: Optional[str] = None, token: Optional[str] = None) -> None:
        url, token = url or os.environ.get("ZG_URL"), token or os.environ.get("ZG_TOKEN")
        if not url or not token:
            missing = "ZG_URL, the address of the gateway" if not url else "ZG_TOKEN. To create one: zg token new"
            raise ValueError(f"set {missing}")
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ValueError(f"'{url}' is not an address such as http://127.0.0.1:7700")
        self._kind = http.client.HTTPSConnection if parts.scheme == "https" else http.client.HTTPConnection
        self._host, self._prefix = parts.netloc, parts.path.rstrip("/")
        self._token = token
        self._connections = threading.local()

    def request(
        self,
        method: str,
        path: str,
        body: Union[bytes, BinaryIO, dict, None] = None,
        query: Optional[dict[str, Any]] = None,
        to: Optional[BinaryIO] = None,
    ) -> Any:
        """Sends a request to `/api/v1` + path. Returns the parsed JSON, or the bytes of any other response.

        With `to`, the response replaces the content of this file instead. Files do not have to fit into memory.
        """
        headers = {"Authorization": f"Bearer {self._token}"}
        if isinstance(body, dict):
            body, headers["Content-Type"] = json.dumps(body).encode(), "application/json"
        elif body is not None:
            headers["Content-Type"] = "application/octet-stream"
        path = f"{self._prefix}/api/v1{path}" + (f"?{urlencode(query)}" if query else "")
        for attempt in range(_TRIES):
            try:
                return self._send(method, path, body, headers, to)
            except ZigguratError as error:
                if not error.is_temporary or attempt + 1 == _TRIES:
                    raise
            time.sleep(min(0.05 * 2**attempt, 2))
        raise AssertionError("the loop returns or raises")

    def _send(self, method: str, path: str, body: Any, headers: dict[str, str], to: Optional[BinaryIO]) -> Any:
        connection = getattr(self._connections, "open", None)
        if connection is None:
            connection = self._kind(self._host, timeout=300, blocksize=_BLOCK_SIZE)
        # A connection is used again only after a complete response.
        self._connections.open = None
        if hasattr(body, "seek"):
            headers = {**headers, "Content-Length": str(body.seek(0, os.SEEK_END))}
            body.seek(0)
        with self._connected():
            # The gateway may refuse a request, and close the connection, before it has read the body.
            with contextlib.suppress(BrokenPipeError, ConnectionResetError):
                connection.request(method, path, body, headers)
            response = connection.getresponse()
            content = response.read() if to is None or response.status >= 300 else b""
        if to is not None and response.status < 300:
            self._receive(response, to)
        self._connections.open = connection
        if response.status >= 300:
            raise _error(response.status, content)
        return json.loads(content) if response.getheader("Content-Type", "").startswith("application/json") else content

    def _receive(self, response: http.client.HTTPResponse, to: BinaryIO) -> None:
        to.seek(0)
        to.truncate()
        while True:
            with self._connected():
                block = response.read(_BLOCK_SIZE)
                if not block and response.length:
                    raise http.client.IncompleteRead(b"", response.length)
            if not block:
                return
            to.write(block)

    @contextlib.contextmanager
    def _connected(self) -> Iterator[None]:
        """Converts errors in the block to `ZigguratError`, to distinguish network errors from local file errors."""
        try:
            yield
        except (OSError, http.client.HTTPException) as error:
            message = f"no response from the gateway at {self._host}: {error}"
            raise ZigguratError(0, "gateway_unreachable", message, "Check ZG_URL") from None

    def submit(self, command: Optional[list[str]] = None, **flags: Any) -> Job:
        """Submits a job. `flags` have the names of the options of `zg submit`: `array="1-100"`, `time_limit="1h"`.

        Inputs are addresses of stored files: `input=[f"{client.put('data.csv')}:data.csv"]`.
        """
        # A repeated request must not submit a second job.
        flags.setdefault("idempotency_key", str(uuid.uuid4()))
        if command is not None:
            flags["command"] = command
        submitted = self.request("POST", "/jobs", flags)
        return Job(self, submitted["id"], submitted["number"])

    def job(self, job: Union[int, str]) -> Job:
        """Finds a job by its number, its UUID, or as `last`."""
        found = self.request("GET", f"/jobs/{quote(str(job))}")
        return Job(self, found["id"], found["number"])

    def jobs(self, all: bool = False) -> list[dict[str, Any]]:
        """Lists the newest jobs; with `all`, also those that have ended."""
        return self.request("GET", "/jobs", query={"last": "1", "limit": 1000} if all else {"limit": 1000})

    def put(self, content: Union[str, Path, bytes], name: Optional[str] = None) -> str:
        """Stores a local file, or bytes, and returns its address.

        A named file is kept for at least a week, an unnamed file for a day after its last use. `name` defaults to
        the name of the local file.
        """
        if isinstance(content, bytes):
            return self.request("POST", "/files", content, {"name": name} if name else None)["id"]
        name = Path(content).name if name is None else name
        with open(content, "rb") as file:
            return self.request("POST", "/files", file, {"name": name} if name else None)["id"]

    def get(self, address: str) -> bytes:
        """Reads a stored file."""
        return self.request("GET", f"/files/{quote(address)}")

    def download(self, address: str, path: Union[str, Path]) -> None:
        """Copies a stored file to a local one, which is replaced only when the copy is complete."""
        with tempfile.TemporaryDirectory(dir=Path(path).parent) as folder:
            with open(Path(folder, "file"), "wb") as file:
                self.request("GET", f"/files/{quote(address)}", to=file)
            os.replace(file.name, path)


class Job:
    """A job that was submitted."""

    def __init__(self, client: Client, id: str, number: int) -> None:
        self.client, self.id, self.number = client, id, number

    def __repr__(self) -> str:
        return f"<job {self.number}>"

    def info(self) -> dict[str, Any]:
        """Returns the state of the job; see doc/jobs.md."""
        return self.client.request("GET", f"/jobs/{self.id}")

    def wait(self, timeout: Optional[float] = None) -> dict[str, Any]:
        """Waits until the job has ended, for `timeout` seconds at most. Returns `info`, whose `exit` is 0 for success."""
        end = None if timeout is None else time.monotonic() + timeout
        pause = 0.02
        while True:
            info = self.info()
            if info["exit"] is not None:
                return info
            if end is not None and time.monotonic() >= end:
                raise TimeoutError(f"job {self.number} is {info['state']} after {timeout} s")
            time.sleep(pause if end is None else max(0, min(pause, end - time.monotonic())))
            pause = min(pause * 1.5, 1)

    def cancel(self) -> None:
        """Cancels everything that has not ended."""
        self.client.request("POST", f"/jobs/{self.id}/cancel")

    def states(self) -> bytes:
        """Returns a byte for each chunk: 0 waiting, 1 running, 2 finished, 3 failed, 4 canceled, 5 aborted."""
        return self.client.request("GET", f"/jobs/{self.id}/states")

    def chunk(self, number: int) -> dict[str, Any]:
        """Returns the result of a chunk. `number` is its number in the array."""
        return self.client.request("GET", f"/jobs/{self.id}/chunks/{number}")

    def chunks(self) -> Iterator[dict[str, Any]]:
        """Lists the chunks with their results."""
        query: dict[str, Any] = {"limit": 1000}
        while page := self.client.request("GET", f"/jobs/{self.id}/chunks", query=query):
            yield from page
            query["after"] = page[-1]["chunk"]

    def log(self, chunk: int = 0, stream: str = "stdout") -> str:
        """Returns what a chunk has written to `stdout` or `stderr`."""
        path = f"/jobs/{self.id}/chunks/{chunk}/logs"
        return self.client.request("GET", path, query={"stream": stream}).decode(errors="replace")

    def download(self, to: BinaryIO, chunk: Optional[int] = None) -> None:
        """Writes the output files of the job, or of one chunk, to `to` as a tar archive."""
        self.client.request("GET", f"/jobs/{self.id}/results", query=None if chunk is None else {"chunk": chunk}, to=to)

    def results(self, directory: Union[str, Path]) -> None:
        """Copies the job's output files to a directory."""
        Path(directory).mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryFile(dir=directory) as archive:
            self.download(archive)
            archive.seek(0)
            with tarfile.open(fileobj=archive) as files:
                files.extractall(directory, **({"filter": "data"} if hasattr(tarfile, "data_filter") else {}))


def _error(status: int, content: bytes) -> ZigguratError:
    try:
        error = json.loads(content)["error"]
        return ZigguratError(status, error["code"], error["message"], error.get("hint", ""))
    except (ValueError, KeyError, TypeError):
        return ZigguratError(status, "response_invalid", f"the gateway responded with status {status}")
