"""Jobs, files and results, on the REST API of a gateway."""

from __future__ import annotations

import contextlib
import http.client
import json
import logging
import os
import re
import sys
import tarfile
import tempfile
import threading
import time
import uuid
from pathlib import Path
from typing import Any, BinaryIO, Iterator, Optional, Union
from urllib.parse import quote, urlencode

from . import zg as program
from .error import ZigguratError
from .gateway import ChildGateway, SharedGateway

log = logging.getLogger("ziggurat")

# The notes about uploaded files that this process has printed.
_notes: set[str] = set()

_TRIES = 6
# Seconds for which a connection may be idle.
_TIMEOUT = 120
# Bytes of a file that are sent or received at a time.
_BLOCK_SIZE = 1 << 20
_OUT_OF_REACH = "out of reach"
_FIELD_KINDS = ("field", "last_field")


def print_note(line: str) -> None:
    """Prints a note about uploaded files, unless this process has printed it before."""
    # The sizes change with each file that is written.
    if (kind := re.sub(r"\(.*?\)", "", line)) not in _notes:
        _notes.add(kind)
        print(line, file=sys.stderr)


class _Owner:
    def __init__(self, connection: http.client.HTTPConnection) -> None:
        self.connection = connection

    def __del__(self) -> None:
        self.connection.close()


class Client:
    """A connection to a cluster.

    It uses the cluster of `zg`, with the same key. For a shared gateway, `url` is its address and
    `token` comes from `zg token add`; the defaults are $ZG_URL and $ZG_TOKEN. Threads can share a
    client.
    """

    def __init__(self, url: Optional[str] = None, token: Optional[str] = None) -> None:
        url = url or os.environ.get("ZG_URL")
        token = token or os.environ.get("ZG_TOKEN") or None
        path = program.find()

        self._gateway: Union[ChildGateway, SharedGateway]
        if url and token:
            self._gateway = SharedGateway(url, token)
            self._zg = path and program.Zg(path, token)
        elif url:
            raise ValueError(f"the gateway at {url} needs a token: set ZG_TOKEN, or unset ZG_URL")
        elif path:
            self._gateway = ChildGateway(path, token)
            self._zg = self._gateway.zg
        else:
            raise ValueError("cannot find a cluster: put zg in PATH, or set ZG_URL and ZG_TOKEN")

        # Equal for the clients that can read the same files.
        self.identity = self._gateway.identity
        # True if `zg` uses the cluster of `url`; `None` = unknown.
        self._is_same_cluster = None if url else True
        self._connections = threading.local()

    def zg(self) -> Optional[program.Zg]:
        """Internal: returns `zg`, if it is installed and uses this cluster."""
        if self._zg and self._is_same_cluster is None:
            own = {node["id"] for node in self.request("GET", "/nodes", query={"limit": 1000})}
            try:
                nodes = program.Zg(program.find()).run("node", "list")["nodes"]
            except ZigguratError:
                nodes = []
            self._is_same_cluster = any(node["id"] in own for node in nodes)
        return self._zg if self._zg and self._is_same_cluster else None

    def why_no_zg(self) -> str:
        """Internal: why `zg` returns `None`, as a phrase that follows the word "zg"."""
        return "does not use this cluster; see zg login" if self._zg else "is not in PATH"

    def request(
        self,
        method: str,
        path: str,
        body: Union[bytes, BinaryIO, dict, None] = None,
        query: Optional[dict[str, Any]] = None,
        to: Optional[BinaryIO] = None,
    ) -> Any:
        """Sends a request to `/api/v1` + path. Returns the parsed JSON, or the bytes of any other
        response.

        With `to`, the response replaces the content of this file instead. Files do not have to fit
        into memory.
        """
        headers = dict(self._gateway.headers)
        if isinstance(body, dict):
            body, headers["Content-Type"] = json.dumps(body).encode(), "application/json"
        elif body is not None:
            headers["Content-Type"] = "application/octet-stream"
        path = f"{self._gateway.prefix}/api/v1{path}" + (f"?{urlencode(query)}" if query else "")
        for attempt in range(_TRIES):
            try:
                return self._send(method, path, body, headers, to)
            except ZigguratError as error:
                if not error.is_temporary or attempt + 1 == _TRIES:
                    raise
            time.sleep(min(0.05 * 2**attempt, 2))
        raise AssertionError("the loop returns or raises")

    def _send(
        self, method: str, path: str, body: Any, headers: dict[str, str], to: Optional[BinaryIO]
    ) -> Any:
        connection = getattr(self._connections, "open", None)
        if connection is None:
            connection = self._gateway.connect(timeout=_TIMEOUT, blocksize=_BLOCK_SIZE)
            # The connection is closed when its thread or this client ends, or another one replaces
            # it.
            self._connections.owner = _Owner(connection)
        # A connection is used again only after a complete response.
        self._connections.open = None

        if hasattr(body, "seek"):
            headers = {**headers, "Content-Length": str(body.seek(0, os.SEEK_END))}
            body.seek(0)
        with self._connected():
            # The gateway may refuse a request, and close the connection, before it has read the
            # body.
            with contextlib.suppress(BrokenPipeError, ConnectionResetError):
                connection.request(method, path, body, headers)
            response = connection.getresponse()
            content = response.read() if to is None or response.status >= 300 else b""
        if to is not None and response.status < 300:
            self._receive(response, to)
        self._connections.open = connection

        if response.status >= 300:
            raise _error(response.status, content)
        return (
            json.loads(content)
            if response.getheader("Content-Type", "").startswith("application/json")
            else content
        )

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
        """Converts errors in the block to `ZigguratError`, to distinguish network errors from local
        file errors.
        """
        try:
            yield
        except (OSError, http.client.HTTPException) as error:
            message = f"no response from {self._gateway.name}: {error}"
            raise ZigguratError(0, "gateway_unreachable", message) from None

    def submit(self, command: Optional[list[str]] = None, **flags: Any) -> Job:
        """Submits a job. `flags` have the names of the options of `zg submit`: `array="1-100"`,
        `time_limit="1h"`. A repeated option is a list: `param=["lr=0.1,0.01", "seed=1-3"]`.

        The project directory and the environment are uploaded as by `zg submit`. `input` also
        accepts local paths. The job keeps running after this program has ended.

        `resume=True` continues a study as `--resume` does, also with `keep_results=True` and
        `old_value={"seed": 1}`. An edit of the calling notebook is no change.
        """
        resuming = _resume_arguments(flags)
        if resuming:
            return self._resume(
                flags if command is None else {**flags, "command": command}, resuming
            )

        # A repeated request must not submit a second job.
        key = flags.pop("idempotency_key", None) or str(uuid.uuid4())
        definition = self.define(flags if command is None else {**flags, "command": command})
        return self.submit_definition({**definition, "idempotency_key": key})

    def _resume(self, request: dict[str, Any], arguments: list[str]) -> Job:
        zg = self.zg()
        if zg is None:
            raise ValueError(f"resume needs zg, which {self.why_no_zg()}")
        submitted = zg.submit(request, *arguments)["job"]
        return Job(self, submitted["id"], submitted["number"])

    def define(self, request: dict[str, Any], **options: Any) -> dict[str, Any]:
        """Internal: stores the local files that a job needs, and returns its definition.

        Without `zg`, those are only its inputs.
        """
        zg = self.zg()
        if zg is not None:
            definition, notes = zg.store(request, **options)
        else:
            inputs = request.get("input") or []
            inputs = [inputs] if isinstance(inputs, (str, os.PathLike)) else inputs
            definition = {**request, "input": [self._stored(os.fspath(word)) for word in inputs]}
            why = self.why_no_zg()
            notes = [f"ziggurat: the project and its environment are not sent, because zg {why}"]
        for line in notes:
            print_note(line)
        return definition

    def _stored(self, word: str) -> str:
        """Replaces the local file of an input by its address."""
        path, _, to = (word, "", "") if os.path.exists(word) else word.rpartition(":")
        if os.path.isdir(path):
            raise ValueError(
                f"the input '{path}' is a directory, which only zg can send: put zg in PATH"
            )
        is_inside = not os.path.isabs(path) and ".." not in Path(path).parts
        name = to or (os.path.normpath(path) if is_inside else os.path.basename(path))
        return f"{self.put(path, name='')}:{name}" if os.path.isfile(path) else word

    def submit_definition(self, definition: dict[str, Any]) -> Job:
        """Internal: submits a job whose files are stored."""
        zg = self.zg() if "workspace" in (definition.get("places") or {}) else None
        submitted = self.request("POST", "/jobs", definition)
        job = Job(self, submitted["id"], submitted["number"])

        # The job exists now, so the caller must get it. Otherwise nobody would cancel it when
        # Ctrl-C has ended `zg`.
        try:
            if zg is not None:
                zg.run("serve-files")
        except (ZigguratError, OSError) as error:
            message = (
                "ziggurat: job %s may wait for files from this computer: %s. Try: zg serve-files"
            )
            log.warning(message, job.number, error)
        return job

    def count_slots(self, cpus: float = 1, gpus: float = 0) -> int:
        """Internal: the number of processes with this many CPUs and GPUs that the workers can run
        at a time, and at least 1.
        """

        def slots(node: dict[str, Any]) -> int:
            by_cpus = int(node["cpus"] / cpus)
            if gpus == 0:
                return by_cpus
            return min(
                by_cpus, node["gpus"] * int(1 / gpus) if gpus < 1 else int(node["gpus"] / gpus)
            )

        query: dict[str, Any] = {"limit": 1000}
        workers = [
            node for node in self.request("GET", "/nodes", query=query) if node["role"] == "worker"
        ]
        # All workers are unready for a moment while another load balancer takes over.
        return max(1, sum(slots(node) for node in workers if node["state"] in ("up", "unready")))

    def job(self, job: Union[int, str]) -> Job:
        """Finds a job by its number, its name, its UUID, or as `last`."""
        found = self.request("GET", f"/jobs/{quote(str(job))}")
        return Job(self, found["id"], found["number"])

    def jobs(self, all: bool = False) -> list[dict[str, Any]]:
        """Lists the newest jobs; with `all`, including ended jobs."""
        return self.request(
            "GET", "/jobs", query={"last": "1", "limit": 1000} if all else {"limit": 1000}
        )

    def put(self, content: Union[str, Path, bytes], name: Optional[str] = None) -> str:
        """Stores a local file, or bytes, and returns its address.

        A named file is kept for at least a week, an unnamed file for a day after its last use.
        `name` defaults to the name of the local file.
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
        with tempfile.TemporaryDirectory(dir=Path(path).parent) as directory:
            with open(Path(directory, "file"), "wb") as file:
                self.request("GET", f"/files/{quote(address)}", to=file)
            os.replace(file.name, path)


class Job:
    """A job that was submitted. It has a `number` and an `id`, which is its UUID."""

    def __init__(self, client: Client, id: str, number: int) -> None:
        self.client, self.id, self.number = client, id, number

    def __repr__(self) -> str:
        return f"<job {self.number}>"

    def info(self) -> dict[str, Any]:
        """Returns the details of the job, such as its `state` and its counts of `chunks`."""
        return self.client.request("GET", f"/jobs/{self.id}")

    def wait(self, timeout: Optional[float] = None) -> dict[str, Any]:
        """Waits until the job has ended, for `timeout` seconds at most.

        Returns `info`, whose `exit` is 0 for success. The wait continues through an outage of the
        network or the cluster.
        """
        end = None if timeout is None else time.monotonic() + timeout
        pause = 0.02
        state = None
        while True:
            try:
                info = self.info()
            except ZigguratError as error:
                if not error.is_temporary:
                    raise
                if state != _OUT_OF_REACH:
                    log.warning("ziggurat: job %s is %s; waiting", self.number, _OUT_OF_REACH)
                state = _OUT_OF_REACH
            else:
                if info["exit"] is not None:
                    return info
                state = info["state"]

            if end is not None and time.monotonic() >= end:
                raise TimeoutError(f"job {self.number} is {state} after {timeout} s")
            time.sleep(pause if end is None else max(0, min(pause, end - time.monotonic())))
            pause = min(pause * 1.5, 1)

    def cancel(self) -> None:
        """Cancels everything that has not ended."""
        self.client.request("POST", f"/jobs/{self.id}/cancel")

    def states(self) -> bytes:
        """Returns a byte for each chunk: 0 waiting, 1 running, 2 finished, 3 failed, 4 canceled, 5
        aborted, 6 stopping.
        """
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

    def table(
        self, sort: Optional[str] = None, descending: bool = False, study: bool = False
    ) -> list[dict[str, Any]]:
        """Returns the rows of `zg table`, such as for `pandas.DataFrame(job.table())`.

        A row has the parameters of a chunk, the fields of the last JSON object that it has printed,
        and how it has ended. An unfinished chunk has its fields in columns such as `last.loss`. A
        parameter is a number if all of its values are plain numbers, unlike `007` or `3.10`. `sort`
        names a column. `study` adds the rows of resumed jobs that this one has left out. Missing
        values are `None`.
        """
        query: dict[str, Any] = {"sort": sort, "descending": int(descending)} if sort else {}
        if study:
            query["study"] = 1
        table = self.client.request("GET", f"/jobs/{self.id}/table", query=query)
        if table["unreadable"]:
            message = f"cannot read the output of chunk {self.number}.{table['unreadable'][0]}"
            raise ZigguratError(404, "not_found", message, f"See: zg table {self.number}")

        numeric = [column["name"] for column in table["columns"] if column["numeric"]]
        fields = [column["name"] for column in table["columns"] if column["kind"] in _FIELD_KINDS]
        for row in table["rows"]:
            for name in numeric:
                row[name] = json.loads(row[name])
            for name in fields:
                # JSON has no such numbers.
                if row[name] in ("NaN", "Infinity", "-Infinity"):
                    row[name] = float(row[name])
        return table["rows"]

    def log(self, chunk: Optional[int] = None, stream: str = "stdout") -> str:
        """Returns what a chunk has written to `stdout` or `stderr`.

        The default is the first chunk.
        """
        chunk = next(self.chunks())["chunk"] if chunk is None else chunk
        path = f"/jobs/{self.id}/chunks/{chunk}/logs"
        return self.client.request("GET", path, query={"stream": stream}).decode(errors="replace")

    def download(self, to: BinaryIO, chunk: Optional[int] = None) -> None:
        """Writes the output files of the job, or of one chunk, to `to` as a tar archive."""
        self.client.request(
            "GET",
            f"/jobs/{self.id}/results",
            query=None if chunk is None else {"chunk": chunk},
            to=to,
        )

    def results(self, directory: Union[str, Path]) -> None:
        """Copies the job's output files to a directory."""
        Path(directory).mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryFile(dir=directory) as archive:
            self.download(archive)
            archive.seek(0)
            with tarfile.open(fileobj=archive) as files:
                files.extractall(
                    directory, **({"filter": "data"} if hasattr(tarfile, "data_filter") else {})
                )


def _resume_arguments(flags: dict[str, Any]) -> list[str]:
    """Takes the options of `--resume` out of `flags`, and returns them as arguments of `zg`."""
    resume = flags.pop("resume", None)
    keeps_results = flags.pop("keep_results", False)
    old_values = flags.pop("old_value", None) or []
    if not resume:
        return []

    if isinstance(resume, Job):
        resume = resume.id
    if isinstance(old_values, dict):
        old_values = [f"{name}={value}" for name, value in old_values.items()]
    elif isinstance(old_values, str):
        old_values = [old_values]

    arguments = ["--resume" if resume is True else f"--resume={resume}"]
    arguments += ["--keep-results"] if keeps_results else []
    arguments += [f"--old-value={value}" for value in old_values]

    # Jupyter sets `__session__` to the path of the notebook.
    notebook = getattr(sys.modules["__main__"], "__session__", None)
    return arguments + ([f"--submitted-by={notebook}"] if isinstance(notebook, str) else [])


def _error(status: int, content: bytes) -> ZigguratError:
    try:
        error = json.loads(content)["error"]
        return ZigguratError(status, error["code"], error["message"], error.get("hint", ""))
    except (ValueError, KeyError, TypeError):
        return ZigguratError(
            status, "response_invalid", f"the gateway responded with status {status}"
        )
