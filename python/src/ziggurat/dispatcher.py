"""The thread of an executor: submits waves, watches them, and completes the futures."""

from __future__ import annotations

import concurrent.futures
import contextlib
import itertools
import math
import os
import pickle
import sys
import threading
import time
import uuid
from collections import defaultdict, deque
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Callable, Optional, TypeVar

from . import trust, wave
from .batch import Batch, Batcher
from .call import Call
from .client import Job, log
from .error import CallError, ZigguratError
from .project import Project
from .runner import RESULTS

T = TypeVar("T")

# Limits on the seconds between polls. In between, the pause is a twentieth of the time since the
# last news.
_PAUSE_MIN, _PAUSE_MAX = 0.003, 0.5
# Seconds after which a running call counts as slow, and after which the workers are counted again.
_SLOW_SECONDS = 0.5
_COUNT_SECONDS = 5
# Seconds between warnings about an outage.
_WARNING_SECONDS = 60
# Seconds without news after which the cluster is asked why calls wait.
_SILENCE_SECONDS = 3
# Seconds that canceling waits for the cluster.
_CANCEL_SECONDS = 3
# The values of `Job.states`. A chunk has ended if it has at least the second.
_RUNNING, _FINISHED, _STOPPING = 1, 2, 6
_CAUSES = {"oom": "took too much memory", "worker_lost": "lost its worker"}


class _RemoteTraceback(Exception):
    """The traceback of an exception on a worker, shown as its cause."""

    def __str__(self) -> str:
        return f'\n"""\n{self.args[0]}"""'


class _Stopped(BaseException):
    """Ends the thread, because another one has ended all calls."""


@dataclass
class _Wave:
    job: Job
    # The outstanding batches, by the numbers of their chunks.
    batches: dict[int, Batch]
    folder: str
    # When a chunk was first seen running.
    running_at: float = math.inf
    # The ids of the workers whose results may be unpickled.
    trusted: set[str] = field(default_factory=set)


@dataclass
class _Outcome:
    """The records of a chunk; see `runner.py`."""

    is_ready: bool = False
    is_done: bool = False
    calls: list[tuple[bool, bytes, float]] = field(default_factory=list)
    why: Optional[str] = None
    appended: list[tuple[str, bytes, bool]] = field(default_factory=list)
    logs: list[tuple[bytes, bytes]] = field(default_factory=list)


class Dispatcher:
    def __init__(
        self, project: Project, batcher: Batcher, settings: wave.ProcessSettings, retries: int
    ) -> None:
        self.project, self.client, self.batcher = project, project.client, batcher
        self.settings, self.retries = settings, retries
        self.pid = os.getpid()
        self._thread: Optional[threading.Thread] = None
        # Guards the fields of this paragraph, and wakes the thread.
        self._changed = threading.Condition()
        self._waiting: deque[Call] = deque()
        # The calls that have left `_waiting` and have not ended.
        self._running: set[Call] = set()
        self._has_new = self._is_closed = self._is_stopped = False
        self._error: Optional[BaseException] = None

        # Held while a job is submitted, so that `cancel_jobs` misses none.
        self._submitting = threading.Lock()
        self._waves: list[_Wave] = []
        self._slots, self._counted_at, self._news_at = 1, -math.inf, 0.0
        self._may_have_changed = True
        # When the cluster was last asked why calls wait, and the file that it has named.
        self._explained_at = 0.0
        self._question: Optional[str] = None
        self._warned: set[str] = set()

    def add(self, calls: list[Call]) -> None:
        with self._changed:
            if self._error is not None:
                raise self._broken()
            if self._is_closed:
                raise RuntimeError("cannot schedule new futures after shutdown")
            if calls and not self._waiting and not self._running:
                # As in a pool with an idle process, this call starts at once.
                calls[0].future._begin()
            self._waiting += calls
            self._has_new = self._may_have_changed = True
            self._changed.notify()
            if calls and self._thread is None:
                self._thread = threading.Thread(target=self._run, name="ziggurat", daemon=True)
                self._thread.start()

    def close(self, cancel_futures: bool = False) -> None:
        """Takes no more calls. The thread ends when all have ended."""
        with self._changed:
            self._is_closed = True
            futures = [call.future for call in self._waiting] if cancel_futures else []
            self._changed.notify()
        for future in futures:
            future.cancel()
        self._wake()

    def wait(self) -> None:
        if self._thread not in (None, threading.current_thread()) and not self._is_stopped:
            self._thread.join()

    def stop(self, error: Optional[BaseException] = None) -> None:
        """Cancels the jobs, and ends all calls: as canceled, or because of this error."""
        with self._changed:
            self._error = self._error or (None if self._is_stopped else error)
            self._is_closed = self._is_stopped = True
            futures = [call.future for call in itertools.chain(self._running, self._waiting)]
            self._changed.notify()
        try:
            self.cancel_jobs()
        finally:
            for future in filter(None, futures):
                if (error is not None or not future.cancel()) and future._begin():
                    with contextlib.suppress(concurrent.futures.InvalidStateError):
                        future.set_exception(
                            concurrent.futures.CancelledError() if error is None else self._broken()
                        )

    def cancel_jobs(self) -> None:
        """Cancels the outstanding jobs, and prevents further ones.

        A signal handler may call this.
        """
        self._is_stopped = True
        if self._submitting.acquire(timeout=_CANCEL_SECONDS):
            self._submitting.release()
        # The waves stay listed until they are canceled. Otherwise the main thread could find none
        # and end the process, while the dispatcher's thread is still canceling them.
        jobs = [running.job for running in self._waves]
        client = self.client.with_timeout(_CANCEL_SECONDS)
        for position, job in enumerate(jobs):
            try:
                client.request("POST", f"/jobs/{job.id}/cancel")
            except ZigguratError as error:
                numbers = ",".join(str(job.number) for job in jobs[position:])
                log.warning("ziggurat: cannot cancel: %s. Try: zg job cancel %s", error, numbers)
                break
        self._waves = [
            running for running in self._waves if all(running.job is not job for job in jobs)
        ]

    def _wake(self) -> None:
        with self._changed:
            self._has_new = True
            self._changed.notify()

    def _broken(self) -> BrokenProcessPool:
        broken = BrokenProcessPool(f"the executor cannot go on: {self._error}")
        broken.__cause__ = self._error
        return broken

    def _run(self) -> None:
        try:
            while self._pause():
                while self._submit_wave():
                    pass
                for running in list(self._waves):
                    self._poll(running)
                self._explain_silence()
        except _Stopped:
            pass
        except BaseException as error:
            self.stop(error)

    def _pause(self) -> bool:
        """Waits until there may be something to do. Returns false at the end."""
        with self._changed:
            if not self._has_new and not self._is_stopped and (self._waves or not self._is_closed):
                pause = min(max((time.monotonic() - self._news_at) / 20, _PAUSE_MIN), _PAUSE_MAX)
                self._changed.wait(pause if self._waves else None)
            self._has_new = False
            return not self._is_stopped and bool(
                self._waves or self._waiting or not self._is_closed
            )

    def _persist(self, action: Callable[[], T]) -> T:
        """Repeats an action for as long as the cluster cannot be reached."""
        warned_at = -math.inf
        while not self._is_stopped:
            try:
                return action()
            except ZigguratError as error:
                if not error.is_temporary:
                    raise
                if time.monotonic() - warned_at > _WARNING_SECONDS:
                    warned_at = time.monotonic()
                    log.warning("ziggurat: %s. Trying again; the calls go on", error)
            time.sleep(0.5)
        raise _Stopped

    def _submit_wave(self) -> bool:
        """Returns false if there is no room or no call."""
        if not self._waiting:
            return False
        if time.monotonic() - self._counted_at > _COUNT_SECONDS:
            cpus, gpus = (
                float(self.project.flags.get("cpus", 1)),
                float(self.project.flags.get("gpus", 0)),
            )
            self._slots = self._persist(lambda: self.client.count_slots(cpus, gpus))
            self._counted_at = time.monotonic()
        with self._changed:
            outstanding = [batch for running in self._waves for batch in running.batches.values()]
            batches = self.batcher.wave(self._waiting, outstanding, self._slots)
            calls = [call for batch in batches for call in batch.calls]
            self._running.update(calls)
            if not batches:
                return False
            may_have_changed, self._may_have_changed = self._may_have_changed, False
        definition = self._persist(lambda: self.project.current(may_have_changed))
        inputs = self._persist(lambda: wave.store(self.client, batches, self.settings))
        request = {
            "name": calls[0].kind.name.strip("<>")[:60],
            **definition,
            "array": f"1-{len(batches)}",
        }
        request["command"] = [self.project.python, *wave.ARGUMENTS]
        request["input"] = [*definition.get("input", []), *inputs]
        request["idempotency_key"] = str(uuid.uuid4())

        def submit() -> Job:
            with self._submitting:
                if self._is_stopped:
                    raise _Stopped
                job = self.client.submit_definition(request)
                self._waves.append(
                    _Wave(
                        job,
                        dict(enumerate(batches, 1)),
                        self.project.folder,
                    )
                )
                return job

        job = self._persist(submit)
        if self._is_stopped:
            self.cancel_jobs()
        for call in calls:
            call.future.job = job
        self._news_at = time.monotonic()
        return True

    def _poll(self, running: _Wave) -> None:
        states, now = self._persist(running.job.states), time.monotonic()
        if _RUNNING in states:
            running.running_at = min(running.running_at, now)
        for number, batch in list(running.batches.items()):
            if _FINISHED <= states[number - 1] < _STOPPING:
                self._complete(running, self._persist(lambda: _row(running.job, number)), batch)
                del running.batches[number]
                self._news_at = now
                self._wake()
            elif (
                states[number - 1] == _RUNNING
                and batch.is_probe
                and now - running.running_at > _SLOW_SECONDS
            ):
                self.batcher.is_slow(batch.calls[0].kind)
        if not running.batches:
            self._waves = [other for other in self._waves if other is not running]

    def _explain_silence(self) -> None:
        """Warns if the oldest calls wait for a file, which may need the user's consent."""
        now = time.monotonic()
        if not self._waves or now - max(self._news_at, self._explained_at) < _SILENCE_SECONDS:
            return
        self._explained_at = now

        job = self._waves[0].job
        found = self._persist(lambda: self.client.request("GET", f"/jobs/{job.id}/explain"))
        question = found["detail"] if found["reason"] == "question" else None
        if question is not None and question == self._question:
            self._warn(f"job {job.number}: {question}", once=question)
        self._question = question

    def _complete(self, running: _Wave, row: dict[str, Any], batch: Batch) -> None:
        """Ends the calls of a chunk that has ended, and queues those again that have not run."""
        chunk = f"{running.job.number}.{row['chunk']}"
        if row["state"] != "finished" and row["state"] != "failed":
            raise CallError(f"job {running.job.number} was {row['state']}")
        outputs = {output["name"]: output["file"] for output in row["outputs"]}
        if outputs and row["node"] not in running.trusted:
            self._persist(lambda: trust.check_worker(running.job, row["node"]))
            running.trusted.add(row["node"])

        if row["sandbox"] == "none":
            self._warn(
                "calls run on a worker without a sandbox, where absolute paths do not lead to the "
                f"copy of your folder. See: zg explain {running.job.number}",
                once="sandbox",
            )

        outcome = self._read(outputs.pop(RESULTS, None))
        if (
            row["cause"] in ("policy", "input_missing")
            or not outcome.is_ready
            and row["cause"] in ("exit", None)
        ):
            lines = (
                self._persist(lambda: running.job.log(row["chunk"], "stderr")).strip().splitlines()
            )
            last = (
                lines[-1]
                if lines
                else f"{self.project.python} ended with exit code {row['exit_code']}"
            )
            raise CallError(f"{last}. See: zg job logs {chunk}")
        not_copied = self._copy_files(running, chunk) if outputs else None
        for name, content, is_new in outcome.appended:
            self._append(running, name, content, is_new)
        self._measure(batch, outcome, row)
        again, logs = [], itertools.chain(outcome.logs, itertools.repeat((b"", b"")))
        for call, (is_ok, content, _), printed in zip(batch.calls, outcome.calls, logs):
            value, error = _unpickled(is_ok, content)
            again += self._end(call, printed, value, error or not_copied)
        rest = batch.calls[len(outcome.calls) :]
        if rest and not outcome.is_done:
            if outcome.is_ready or len(rest) == 1:
                why = (
                    _CAUSES.get(row["cause"]) or outcome.why or f"ended with signal {row['signal']}"
                )
                error = CallError(f"the process of this call {why}. See: zg job logs {chunk}")
                again += self._end(rest.pop(0), next(logs), None, error)
            else:
                for call in rest:
                    call.is_suspect = True
        with self._changed:
            self._running.difference_update(again + rest)
            self._waiting.extendleft(reversed(again + rest))

    def _read(self, address: Optional[str]) -> _Outcome:
        outcome = _Outcome()
        for kind, *values in wave.records(
            self._persist(lambda: self.client.get(address)) if address else b""
        ):
            if kind == "call":
                outcome.calls.append(tuple(values))
            elif kind == "logs":
                outcome.logs = list(itertools.zip_longest(*values, fillvalue=b""))
            elif kind == "appended":
                outcome.appended.append(tuple(values))
            elif kind == "warning":
                self._warn(values[0], once=values[0])
            elif kind == "ended":
                outcome.why = values[0]
            outcome.is_ready |= kind == "ready"
            outcome.is_done |= kind == "done"
        return outcome

    def _measure(self, batch: Batch, outcome: _Outcome, row: dict[str, Any]) -> None:
        durations = defaultdict(list)
        for call, (_, _, seconds) in zip(batch.calls, outcome.calls):
            durations[call.kind].append(seconds)
        for kind, seconds in durations.items():
            self.batcher.measured(
                kind, seconds, was_late=outcome.is_done and len(outcome.calls) < len(batch.calls)
            )
        if outcome.is_done:
            begin, end = (
                datetime.fromisoformat(row[name].rstrip("Z"))
                for name in ("started_at", "finished_at")
            )
            self.batcher.started_in(
                max(0, (end - begin).total_seconds() - sum(map(sum, durations.values())))
            )

    def _end(
        self, call: Call, printed: tuple[bytes, bytes], value: Any, error: Optional[BaseException]
    ) -> list[Call]:
        """Completes the future of a call. Returns the call instead if it is to be retried."""
        texts = [content.decode(errors="replace") for content in printed]
        call.future.log += "".join(texts)
        for text, stream in zip(texts, (sys.stdout, sys.stderr)):
            # The program may have closed its streams, and its results are still wanted.
            with contextlib.suppress(AttributeError, OSError, ValueError):
                if text:
                    stream.write(text)
        if error is not None and call.failures < self.retries:
            call.failures += 1
            return [call]
        with self._changed:
            self._running.discard(call)
            future, call.future = call.future, None
        # `stop` may have ended it.
        with contextlib.suppress(concurrent.futures.InvalidStateError):
            if error is None:
                future.set_result(value)
            else:
                future.set_exception(error)
        return []

    def _copy_files(self, running: _Wave, chunk: str) -> Optional[CallError]:
        """Copies the files that calls have written into the folder, where a local pool would have
        left them.
        """
        zg = self.client.zg()
        if zg is None:
            self._warn(
                f"calls have written files, which stay on the cluster. See: zg job ls {chunk}",
                once="files",
            )
            return None
        try:
            self._persist(lambda: zg.run("job", "get", chunk, ".", folder=running.folder))
        except ZigguratError as error:
            hint = (
                "Delete the local files, send them with input=, or replace them: "
                f"zg job get {chunk} . --force"
            )
            return CallError(
                f"cannot copy the files that the process of this call has written: {error}. {hint}"
            )
        finally:
            with contextlib.suppress(OSError):
                os.remove(os.path.join(running.folder, RESULTS))
        return None

    def _append(self, running: _Wave, name: str, content: bytes, is_new: bool) -> None:
        path = os.path.join(running.folder, name)
        if is_new and content and not name.endswith(".log") and os.path.exists(path):
            self._warn(
                f"calls have appended to {name} without seeing its content, "
                "so a header may be repeated",
                once=name,
            )
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with open(path, "ab") as file:
            file.write(content)

    def _warn(self, text: str, once: str) -> None:
        if once not in self._warned:
            self._warned.add(once)
            log.warning("ziggurat: %s", text)


def _row(job: Job, number: int) -> dict[str, Any]:
    row = job.chunk(number)
    if row["outputs"] is None:
        raise ZigguratError(
            503, "no_storage", f"the gateway cannot read the results of job {job.number}"
        )
    return row


def _unpickled(is_ok: bool, content: bytes) -> tuple[Any, Optional[BaseException]]:
    """The value of a call, or its exception."""
    if is_ok:
        try:
            return pickle.loads(content), None
        except Exception as error:
            return None, error
    content, summary, text = pickle.loads(content)
    try:
        error = pickle.loads(content)
    except Exception:
        # Some exceptions cannot be pickled, or not be made from their own arguments.
        error = RuntimeError(summary)
    error.__cause__ = _RemoteTraceback(text)
    return None, error
