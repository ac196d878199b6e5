"""Functions on a cluster, with the interface of `concurrent.futures`.

Calls are packed into the chunks of array jobs: a chunk for each call would cost more than a short call itself. A thread submits
the jobs, watches them, and completes the futures.
"""

from __future__ import annotations

import concurrent.futures
import io
import itertools
import pickle
import queue
import sys
import threading
import time
import zipfile
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Callable, Iterable, Iterator, Optional, Union

import cloudpickle

from .client import Client, Job, ZigguratError
from .runner import WRONG_VERSION

# Seconds of work that a chunk should have.
_CHUNK_SECONDS = 1.0
# Number of calls of a new function that run first, to measure how long a call takes.
_PROBES = 8
# Seconds to wait for further calls before a job is submitted, and for the first results of new ones.
_GATHER_SECONDS = 0.01
_PROBE_SECONDS = 1.0
# Seconds between polls of the running jobs.
_PAUSE_MIN, _PAUSE_MAX = 0.02, 0.5
_CHUNKS_MAX = 10_000
_PAGE_LENGTH = 100
# A chunk has ended if its state in `Job.states` is at least this number.
_FINISHED = 2
# Causes of failure that a single call can bring about for its whole process.
_FATAL = ("exit", "signal", "oom", "timeout")


class CallError(Exception):
    """A call whose program ended without a result, for example because it took too much memory."""


class _RemoteTraceback(Exception):
    """The traceback of an exception on a worker, shown as its cause."""

    def __str__(self) -> str:
        return f'\n"""\n{self.args[0]}"""'


class CallFuture(concurrent.futures.Future):
    """The result of a call. `job` is its job, and `log` is what it has printed, once it has ended."""

    job: Optional[Job] = None
    log: str = ""


@dataclass
class _Call:
    future: CallFuture
    arguments: bytes


@dataclass
class _Function:
    """A function, and how long its calls take."""

    content: bytes
    waiting: list[_Call] = field(default_factory=list)
    chunksize: Optional[int] = None
    seconds: Optional[float] = None
    num_ended: int = 0
    probed_at: Optional[float] = None


@dataclass
class _Running:
    job: Job
    function: _Function
    chunks: list[list[_Call]]
    states: bytearray


class Executor(concurrent.futures.Executor):
    """Runs functions on a cluster.

    `client` connects to the cluster [default: from $ZG_URL and $ZG_TOKEN]. `python` is the interpreter on the workers.
    It must have the same version as the local interpreter, and the modules that the functions import. Further options
    are those of `zg submit`, and apply to each chunk: `cpus=2`, `mem="4GiB"`, `time_limit="10m"`, `env={"A": "1"}`.
    """

    def __init__(self, client: Optional[Client] = None, *, python: Optional[str] = None, **flags: Any) -> None:
        self.client = client or Client()
        self._python, self._flags = python or sys.executable, flags
        self._new: queue.SimpleQueue[Optional[tuple[bytes, Optional[int], list[_Call]]]] = queue.SimpleQueue()
        self._lock, self._is_shut, self._cancels = threading.Lock(), False, False
        self._thread = threading.Thread(target=_Manager(self).run, name="ziggurat")
        self._thread.start()

    def submit(self, fn: Callable, /, *args: Any, **kwargs: Any) -> CallFuture:
        """Calls a function. Calls that are submitted soon after each other become one job."""
        return self._submit(fn, [(args, kwargs)], None)[0]

    def map(  # type: ignore[override]
        self,
        fn: Callable,
        *iterables: Iterable,
        timeout: Optional[float] = None,
        chunksize: Union[int, str] = "auto",
        progress: bool = False,
    ) -> Iterator[Any]:
        """Calls a function for each item, and returns the results in order.

        `chunksize` is the number of calls that run one after the other in the same process. With `auto`, this is about a
        second of work. `progress` shows a line on standard error.
        """
        if chunksize != "auto" and (not isinstance(chunksize, int) or chunksize < 1):
            raise ValueError(f"chunksize must be 'auto' or at least 1, not {chunksize!r}")
        end = None if timeout is None else time.monotonic() + timeout
        calls = [(arguments, {}) for arguments in zip(*iterables)]
        futures = self._submit(fn, calls, None if chunksize == "auto" else int(chunksize))
        if progress:
            _show_progress(futures)
        return _results(futures, end)

    def _submit(self, fn: Callable, arguments: list[tuple[tuple, dict]], chunksize: Optional[int]) -> list[CallFuture]:
        if not arguments:
            return []
        function = cloudpickle.dumps(fn)
        calls = [_Call(CallFuture(), cloudpickle.dumps(packed)) for packed in arguments]
        with self._lock:
            if self._is_shut:
                raise RuntimeError("cannot schedule new futures after shutdown")
            self._new.put((function, chunksize, calls))
        return [call.future for call in calls]

    def count_cpus(self) -> int:
        """The number of CPUs that the workers have."""
        nodes = self.client.request("GET", "/nodes", query={"limit": 1000})
        return max(1, int(sum(node["cpus"] for node in nodes if node["role"] == "worker" and node["state"] == "up")))

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Takes no more calls. With `cancel_futures`, cancels those that have not ended, and their jobs."""
        with self._lock:
            self._is_shut, self._cancels = True, cancel_futures
            self._new.put(None)
        if wait:
            self._thread.join()


class _Manager:
    """Submits and watches the jobs of an executor, in a thread of its own."""

    def __init__(self, executor: Executor) -> None:
        self.executor, self.client = executor, executor.client
        self.functions: dict[tuple[bytes, Optional[int]], _Function] = {}
        self.running: list[_Running] = []
        self.is_closing = False
        self.num_cpus = 0
        # Inputs of all jobs.
        self.programs: list[str] = []

    def run(self) -> None:
        try:
            pause = _PAUSE_MIN
            while not self.is_closing or self.running or any(it.waiting for it in self.functions.values()):
                self.take_new(pause)
                if self.executor._cancels:
                    return self.cancel()
                for function in list(self.functions.values()):
                    self.start(function)
                has_ended = [self.look(running) for running in self.running]
                self.running = [running for running in self.running if 0 in running.states or 1 in running.states]
                pause = _PAUSE_MIN if any(has_ended) else min(pause * 1.3, _PAUSE_MAX)
        except BaseException as error:
            self.fail_all(error)
            raise

    def take_new(self, pause: float) -> None:
        """Collects new calls. While other calls are pending, waits at most `pause` seconds for the first new call."""
        is_idle = not self.running and not any(function.waiting for function in self.functions.values())
        # Nobody can shut down an executor once the main thread has ended.
        self.is_closing |= not threading.main_thread().is_alive()
        if is_idle and self.is_closing:
            return
        try:
            new = self.executor._new.get(timeout=_PAUSE_MAX if is_idle else pause)
            while True:
                if new is None:
                    self.is_closing = True
                else:
                    content, chunksize, calls = new
                    function = self.functions.setdefault((content, chunksize), _Function(content, chunksize=chunksize))
                    function.waiting += calls
                new = self.executor._new.get(timeout=_GATHER_SECONDS)
        except queue.Empty:
            pass

    def start(self, function: _Function) -> None:
        """Submits the waiting calls. For a new function, submits only a few at first, to measure how long they take."""
        function.waiting = [call for call in function.waiting if not call.future.cancelled()]
        if not function.waiting:
            return
        count, size = len(function.waiting), function.chunksize
        if size is None and function.seconds is None and count > _PROBES:
            if function.probed_at is None:
                function.probed_at = time.monotonic()
                count, size = _PROBES, 1
            elif time.monotonic() - function.probed_at < _PROBE_SECONDS:
                return
        if size is None:
            # At least two chunks for each CPU, so that none is idle at the end.
            self.num_cpus = self.num_cpus or self.executor.count_cpus()
            fair = -(-count // (2 * self.num_cpus))
            wanted = _CHUNK_SECONDS / max(function.seconds or _CHUNK_SECONDS, 1e-6)
            size = max(1, min(fair, int(wanted)))
        calls, function.waiting = function.waiting[:count], function.waiting[count:]
        chunks = [calls[at : at + size] for at in range(0, len(calls), size)]
        for at in range(0, len(chunks), _CHUNKS_MAX):
            self.submit(function, chunks[at : at + _CHUNKS_MAX])

    def submit(self, function: _Function, chunks: list[list[_Call]]) -> None:
        content, entries = io.BytesIO(), []
        content.write(function.content)
        for chunk in chunks:
            packed, offset = pickle.dumps([call.arguments for call in chunk]), content.tell()
            content.write(packed)
            entries.append(f"{len(function.content)} {offset} {len(packed)}")
        flags = dict(self.executor._flags)
        version = ".".join(map(str, sys.version_info[:2]))
        flags["env"] = {"PYTHONUNBUFFERED": "1", **flags.get("env", {}), "ZIGGURAT_PYTHON": version}
        flags.setdefault("name", "python")
        try:
            if not self.programs:
                runner = Path(__file__).with_name("runner.py")
                self.programs = [f"{self.client.put(_zipped_cloudpickle())}:cloudpickle.zip", f"{self.client.put(runner)}:runner.py"]
            flags["input"] = [*flags.get("input", []), *self.programs, f"{self.client.put(content.getvalue())}:calls"]
            job = self.client.submit([self.executor._python, "runner.py"], entries=entries, **flags)
        except (ZigguratError, OSError) as error:
            for call in itertools.chain.from_iterable(chunks):
                if call.future.set_running_or_notify_cancel():
                    call.future.set_exception(error)
            return
        for call in itertools.chain.from_iterable(chunks):
            call.future.job = job
        self.running.append(_Running(job, function, chunks, bytearray(len(chunks))))

    def look(self, running: _Running) -> bool:
        """Completes the calls of chunks that have ended. Returns whether there were any."""
        if all(call.future.cancelled() for chunk in running.chunks for call in chunk):
            running.job.cancel()
            running.states = bytearray(b"\4" * len(running.chunks))
            return True
        states = running.job.states()
        ended = [at for at, state in enumerate(states) if state >= _FINISHED > running.states[at]]
        for at, state in enumerate(states):
            if state == 1 and running.states[at] == 0:
                for call in running.chunks[at]:
                    _begin(call.future)
        running.states[:] = states
        rows: dict[int, dict[str, Any]] = {}
        for at in ended:
            # The chunks of a job with entries count from 1.
            number = at + 1
            if number not in rows:
                query = {"limit": _PAGE_LENGTH, **({"after": at} if at > 0 else {})}
                page = self.client.request("GET", f"/jobs/{running.job.id}/chunks", query=query)
                rows = {row["chunk"]: row for row in page}
            self.complete(running, at, rows[number])
        return bool(ended)

    def complete(self, running: _Running, at: int, row: dict[str, Any]) -> None:
        calls, function = running.chunks[at], running.function
        if row["state"] != "finished":
            if len(calls) > 1 and row["cause"] in _FATAL and row["exit_code"] != WRONG_VERSION:
                # One call has killed the process. Run the calls again in smaller chunks, so that only that call fails.
                return self.start(_Function(function.content, calls, chunksize=-(-len(calls) // 4)))
            error = CallError(self.describe(running.job, row))
            for call in calls:
                if _begin(call.future):
                    call.future.set_exception(error)
            return
        address = next(output["file"] for output in row["outputs"] if output["name"] == "results")
        results = pickle.loads(self.client.get(address))
        for call, (is_ok, content, log, seconds) in zip(calls, results):
            known = function.seconds or seconds
            function.seconds = known + (seconds - known) / min(function.num_ended + 1, 100)
            function.num_ended += 1
            call.future.log = log
            if not _begin(call.future):
                continue
            try:
                value = pickle.loads(content)
            except Exception as error:
                call.future.set_exception(error)
                continue
            if is_ok:
                call.future.set_result(value)
            else:
                error, text = value
                error.__cause__ = _RemoteTraceback(text)
                call.future.set_exception(error)

    def describe(self, job: Job, row: dict[str, Any]) -> str:
        why = {"oom": "took too much memory", "timeout": "took too long", "worker_lost": "lost its worker"}
        if row["state"] != "failed":
            return f"job {job.number} was {row['state']}"
        log = job.log(row["chunk"], "stderr").strip()
        if row["cause"] == "exit" and log:
            return log.splitlines()[-1]
        end = f"signal {row['signal']}" if row["signal"] else f"exit code {row['exit_code']}"
        text = why.get(row["cause"], f"ended with {end}")
        return f"the process of this call {text}. See: zg job logs {job.number}.{row['chunk']} --stderr"

    def cancel(self) -> None:
        for running in self.running:
            running.job.cancel()
        self.fail_all(None)

    def fail_all(self, error: Optional[BaseException]) -> None:
        """Ends all calls: with an error, or as canceled."""
        waiting = [function.waiting for function in self.functions.values()]
        chunks = [chunk for running in self.running for chunk in running.chunks]
        for call in itertools.chain.from_iterable(waiting + chunks):
            if call.future.done():
                continue
            if error is not None:
                if _begin(call.future):
                    call.future.set_exception(error)
            elif not call.future.cancel():
                call.future.set_exception(concurrent.futures.CancelledError())


def _begin(future: CallFuture) -> bool:
    """Marks a call as running. Returns false if it was canceled."""
    if future.running():
        return True
    return not future.done() and future.set_running_or_notify_cancel()


def _results(futures: list[CallFuture], end: Optional[float]) -> Iterator[Any]:
    try:
        futures.reverse()
        while futures:
            # Results are not kept after they were returned.
            yield futures.pop().result(None if end is None else end - time.monotonic())
    finally:
        for future in futures:
            future.cancel()


def _show_progress(futures: list[CallFuture]) -> None:
    total, counter, lock = len(futures), itertools.count(1), threading.Lock()
    shown = [0.0]

    def show(_: concurrent.futures.Future) -> None:
        with lock:
            done, now = next(counter), time.monotonic()
            if now - shown[0] > 0.1 or done == total:
                shown[0] = now
                print(f"\r{done:,} of {total:,} calls", end="\n" if done == total else "", file=sys.stderr, flush=True)

    for future in futures:
        future.add_done_callback(show)


def _zipped_cloudpickle() -> bytes:
    """Returns cloudpickle as a zip archive, because workers may lack it or have another version."""
    folder, content = Path(cloudpickle.__file__).parent, io.BytesIO()
    with zipfile.ZipFile(content, "w") as archive:
        for path in sorted(folder.glob("*.py")):
            # The same bytes each time, so that the file is stored once.
            archive.writestr(zipfile.ZipInfo(f"cloudpickle/{path.name}"), path.read_bytes())
    return content.getvalue()
