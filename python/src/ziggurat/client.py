"""Jobs, files and results, on the REST API of a gateway."""

from __future__ import annotations

import http.client
import io
import json
import os
import tarfile
import threading
import time
import uuid
from pathlib import Path
from typing import Any, Iterator, Optional, Union
from urllib.parse import quote, urlencode, urlsplit

# Responses after which the same request can succeed a moment later.
_BUSY = (429, 503)
_TRIES = 8


class ZigguratError(Exception):
    """A request that the cluster refused. `status` is that of the HTTP response, and `code` is a stable word."""

    def __init__(self, status: int, code: str, message: str, hint: str = "") -> None:
        super().__init__(f"{message}. {hint}" if hint else message)
        self.status, self.code = status, code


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
            raise ValueError(f"'{url}' is not an address such as http://127.0.0.1:8080")
        self._kind = http.client.HTTPSConnection if parts.scheme == "https" else http.client.HTTPConnection
        self._host, self._prefix = parts.netloc, parts.path.rstrip("/")
        self._token = token
        self._connections = threading.local()

    def request(
        self,
        method: str,
        path: str,
        body: Union[bytes, dict, None] = None,
        query: Optional[dict[str, Any]] = None,
    ) -> Any:
        """Sends a request to `/api/v1` + path. Returns the parsed JSON, or the bytes of any other response."""
        headers = {"Authorization": f"Bearer {self._token}"}
        if isinstance(body, dict):
            body, headers["Content-Type"] = json.dumps(body).encode(), "application/json"
        elif body is not None:
            headers["Content-Type"] = "application/octet-stream"
        path = f"{self._prefix}/api/v1{path}" + (f"?{urlencode(query)}" if query else "")
        for attempt in range(_TRIES):
            try:
                status, kind, content = self._send(method, path, body, headers)
            except (OSError, http.client.HTTPException):
                if attempt + 1 == _TRIES:
                    raise
            else:
                if status < 300:
                    return json.loads(content) if kind.startswith("application/json") else content
                if status not in _BUSY or attempt + 1 == _TRIES:
                    raise _error(status, content)
            time.sleep(min(0.05 * 2**attempt, 2))
        raise AssertionError("the loop returns or raises")

    def _send(self, method: str, path: str, body: Any, headers: dict[str, str]) -> tuple[int, str, bytes]:
        connection = getattr(self._connections, "open", None)
        if connection is None:
            connection = self._connections.open = self._kind(self._host, timeout=300)
        try:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            return response.status, response.getheader("Content-Type", ""), response.read()
        except (OSError, http.client.HTTPException):
            connection.close()
            self._connections.open = None
            raise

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
        """Stores a local file, or bytes, and returns its address."""
        if not isinstance(content, bytes):
            name, content = name or Path(content).name, Path(content).read_bytes()
        return self.request("POST", "/files", content, {"name": name} if name else None)["id"]

    def get(self, address: str) -> bytes:
        """Reads a stored file."""
        return self.request("GET", f"/files/{quote(address)}")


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

    def results(self, directory: Union[str, Path]) -> None:
        """Copies the files that the job has made to a directory."""
        archive = self.client.request("GET", f"/jobs/{self.id}/results")
        with tarfile.open(fileobj=io.BytesIO(archive)) as files:
            if hasattr(tarfile, "data_filter"):
                files.extractall(directory, filter="data")
            else:
                files.extractall(directory)


def _error(status: int, content: bytes) -> ZigguratError:
    try:
        error = json.loads(content)["error"]
        return ZigguratError(status, error["code"], error["message"], error.get("hint", ""))
    except (ValueError, KeyError, TypeError):
        return ZigguratError(status, "response_invalid", f"the gateway responded with status {status}")
