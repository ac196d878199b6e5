"""The thread of an executor: requests processes, sends them calls, and completes the futures."""

from __future__ import annotations

import array
import concurrent.futures
import contextlib
import itertools
import json
import math
import os
import pickle
import select
import socket
import sys
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Optional

from . import shipping
from .call import Blob, Call, CallFuture, Pickled, PickledCallable, unpickled
from .client import Job, log, print_note
from .error import CallError, ZigguratError
from .link import Link
from .printing import Printer
from .project import Project
from .schedule import ProcessQueue, Scheduler
from .worker import forwarding, frames

# Seconds between the thread's routine checks, and between two counts of the cluster's CPUs.
_TICK_SECONDS = 1
_COUNT_SECONDS = 5
# A call fails, and an executor breaks, after losing this many processes in a row.
_LOSSES_MAX = 3
# New processes get a blob through storage if it has at least this many bytes, and several of the
# next calls use it.
_SHARED_SIZE_MIN = 1 << 20
_LOOKAHEAD = 200

# Keeps failed dispatchers alive after their executors, to report their errors at exit.
_failed: set[Dispatcher] = set()


class ProcessSettings(NamedTuple):
    """The settings shared by all processes of an executor."""

    max_workers: Optional[int]
    max_tasks_per_child: Optional[int]
    retries: int
    imports_script: bool
    # The function and its arguments.
    initializer: Optional[Pickled]
    # In seconds.
    time_limit: Optional[float]
    idle_timeout: float


@dataclass
class _Process:
    job: Job
    queue: ProcessQueue
    printer: Printer = field(default_factory=Printer)
    # The function of the last call that it received.
    function: Optional[PickledCallable] = None
    # The time at which it last went from idle to busy.
    woken_at: Optional[float] = None
    has_imported: bool = False
    is_ready: bool = False
    has_run_calls: bool = False
    # True once it was asked to exit or to stop, or has reported that it has ended.
    is_leaving: bool = False
    is_stopped: bool = False
    # The pieces of its next result, and the pieces of log records by thread.
    parts: list[bytes] = field(default_factory=list)
    records: defaultdict[int, bytes] = field(default_factory=lambda: defaultdict(bytes))
    # Whether a call was running when it crashed, and how it has ended.
    crash: Optional[tuple[bool, str]] = None
    # True while background programs started by its calls are running.
    has_programs: bool = False


class Dispatcher:
    """Its constructor captures the workspace. If that fails, the executor is broken."""

    def __init__(self, project: Project, settings: ProcessSettings) -> None:
        self.project, self.settings = project, settings
        self.pid = os.getpid()
        # An error that occurred after the calls had ended.
        self._late_error: Optional[CallError] = None

        self._thread: Optional[threading.Thread] = None
        self._alarm, self._alarm_button = socket.socketpair()
        # Guards the fields of this paragraph.
        self._lock = threading.RLock()
        self._new: list[Call] = []
        self._unfinished: set[Call] = set()
        self._stopped_futures: list[CallFuture] = []
        self._is_woken = self._is_closed = self._is_stopped = False
        self._error: Optional[BaseException] = None

        self._scheduler = Scheduler()
        self._processes: dict[int, _Process] = {}
        self._setup = shipping.describe_program(settings.imports_script)
        # The number of processes last requested; `None` = the request must be sent again.
        self._wanted: Optional[int] = 0
        self._slots, self._counted_at = 1, -math.inf
        self._failed_starts = 0
        self._warned: set[str] = set()

        command = shipping.command(project.python, "supervisor")
        self._link = Link(project, command + ["contained"] * ("image" in project.flags))
        self._has_started = False
        try:
            while not self._has_started:
                self._receive()
        except ZigguratError as error:
            self._error = error

    def add(self, calls: list[Call]) -> None:
        with self._lock:
            if self._error is not None:
                raise self._broken()
            if self._is_closed:
                raise RuntimeError("cannot schedule new futures after shutdown")
            if not calls:
                return

            if not self._unfinished:
                # As in a pool with an idle process, this call starts at once.
                calls[0].future._begin()
            self._new += calls
            self._unfinished.update(calls)
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="ziggurat", daemon=True)
                self._thread.start()
            self._wake()

    def is_usable(self) -> bool:
        return self._error is None and not self._is_closed and self.pid == os.getpid()

    def stop_call(self, future: CallFuture) -> None:
        with self._lock:
            self._stopped_futures.append(future)
            self._wake()

    def close(self, cancel_futures: bool = False) -> None:
        """Stops accepting calls. The thread ends when all have ended."""
        if self.pid != os.getpid():
            return
        with self._lock:
            self._is_closed = True
            futures = self._futures() if cancel_futures else []
            self._wake()

        for future in futures:
            future.cancel()
        if self._thread is None:
            self._link.close()

    def wait(self) -> None:
        if self._thread not in (None, threading.current_thread()) and not self._is_stopped:
            self._thread.join()

    def take_loss(self) -> Optional[BaseException]:
        """Returns the error for work that calls had left running, and that has not finished."""
        error, self._late_error = self._late_error, None
        _failed.discard(self)
        return error

    def stop(self, error: Optional[BaseException] = None) -> None:
        """Cancels the jobs, and ends all calls: as canceled, or because of this error."""
        with self._lock:
            self._error = self._error or (None if self._is_stopped else error)
            self._is_closed = self._is_stopped = True
            futures = self._futures()
        try:
            self._link.close()
        finally:
            for future in futures:
                if (error is not None or not future.cancel()) and future._begin():
                    with contextlib.suppress(concurrent.futures.InvalidStateError):
                        future.set_exception(
                            concurrent.futures.CancelledError() if error is None else self._broken()
                        )

    def _futures(self) -> list[CallFuture]:
        return [call.future for call in self._unfinished]

    def _wake(self) -> None:
        if not self._is_woken and self._thread is not None:
            self._alarm_button.send(b"\0")
            self._is_woken = True

    def _broken(self) -> BrokenProcessPool:
        broken = BrokenProcessPool(f"the executor cannot continue: {self._error}")
        broken.__cause__ = self._error
        return broken

    def _run(self) -> None:
        try:
            self._serve()
            self._link.close()
        except BaseException as error:
            if not self._is_stopped:
                self.stop(error)

    def _serve(self) -> None:
        poll = select.poll()
        poll.register(self._alarm, select.POLLIN)
        poll.register(self._link.socket, select.POLLIN)

        tick_at = 0.0
        while not self._is_stopped and not self._has_finished():
            is_active = self._unfinished or self._wanted != 0
            for descriptor, _ in poll.poll(1_000 * _TICK_SECONDS if is_active else None):
                if descriptor == self._alarm.fileno():
                    self._take_orders()
                else:
                    self._receive()

            self._send_calls()
            is_tick = time.monotonic() >= tick_at
            if is_tick:
                tick_at = time.monotonic() + _TICK_SECONDS
                for process in self._processes.values():
                    self._flush_output(process)
            self._ask_for_processes(is_tick)

    def _has_finished(self) -> bool:
        """Once all calls have ended, lets the processes exit. They may still write files."""
        if not self._is_closed or self._unfinished:
            return False

        self._ask_for_processes(True)
        for number, process in self._processes.items():
            self._dismiss(number, process)
        return not any(process.has_run_calls for process in self._processes.values())

    def _take_orders(self) -> None:
        with self._lock:
            self._alarm.recv(16)
            self._is_woken = False
            new, self._new = self._new, []
            stopped, self._stopped_futures = self._stopped_futures, []

        self._scheduler.waiting += new
        if stopped:
            self._stop_calls(set(stopped))

    def _stop_calls(self, futures: set[CallFuture]) -> None:
        for number, process in self._processes.items():
            calls = [call for call, _ in process.queue.calls.values() if call.future in futures]
            for call in calls:
                call.is_stopped = True
            if calls and not process.is_stopped:
                process.is_stopped = process.is_leaving = True
                self._link.send(frames.STOP, frames.PROCESS.pack(number))

        for call in [call for call in self._scheduler.waiting if call.future in futures]:
            self._complete(call, None, concurrent.futures.CancelledError())

    def _ask_for_processes(self, may_lower: bool) -> None:
        """Requests one process per call. The number is lowered only now and then."""
        count = min(len(self._unfinished), self.settings.max_workers or self._count_slots())
        if self._wanted is not None and (
            count == self._wanted or count < self._wanted and not may_lower
        ):
            return

        calls = list(itertools.islice(self._scheduler.waiting, _LOOKAHEAD))
        uses = Counter(blob for call in calls for blob in _blobs_of(call))
        shared = [blob for blob, number in uses.items() if number > 1]
        shared += self.settings.initializer.blobs() if self.settings.initializer else []
        shared = [blob for blob in shared if len(blob.content) >= _SHARED_SIZE_MIN]

        self._wanted = count
        self._link.want(count, calls[0].kind.name.strip("<>")[:60] if calls else "calls", shared)

    def _count_slots(self) -> int:
        """The last count of the cluster's slots. Another thread counts, because that may block."""

        def count() -> None:
            flags = self.project.flags
            with contextlib.suppress(ZigguratError):
                self._slots = self.project.client.count_slots(
                    float(flags.get("cpus", 1)), float(flags.get("gpus", 0))
                )
            self._counted_at = time.monotonic()
            with self._lock:
                self._wake()

        is_needed = len(self._unfinished) > self._slots
        if is_needed and time.monotonic() - self._counted_at > _COUNT_SECONDS:
            self._counted_at = math.inf
            threading.Thread(target=count, daemon=True).start()
        return self._slots

    def _send_calls(self) -> None:
        waiting = self._scheduler.waiting
        while waiting and (waiting[0].future is None or waiting[0].future.cancelled()):
            self._forget(waiting.popleft())
        if not waiting:
            return

        takers = [it for it in self._processes.items() if it[1].is_ready and not it[1].is_leaving]
        share = math.ceil(len(self._unfinished) / max(len(takers), 1))
        for number, process in sorted(takers, key=lambda it: len(it[1].queue.calls)):
            first, was_idle = process.queue.next_number, not process.queue.calls
            calls, canceled = self._scheduler.take(process.queue, share)
            for call in canceled:
                self._forget(call)
            if calls:
                process.woken_at = time.monotonic() if was_idle else None
                self._send(number, process, first, calls)

    def _send(self, number: int, process: _Process, first: int, calls: list[Call]) -> None:
        items, blobs, function = [], [], None
        for call in calls:
            call.future.job = process.job
            if call.function is not function:
                function = call.function
                blobs += function.blobs()
            is_known = function is process.function or function == process.function
            process.function = function
            items.append((None if is_known else function.plain(), call.arguments.plain()))
            blobs += call.arguments.blobs()

        process.has_run_calls = True
        header = frames.CALLS_HEADER.pack(first, len(calls))
        content = frames.frame(frames.CALLS, header, pickle.dumps(items, 4))
        self._link.send_to(number, blobs, content)

    def _dismiss(self, number: int, process: _Process) -> None:
        if not process.is_leaving:
            process.is_leaving = True
            self._link.send_to(number, [], frames.frame(frames.LEAVE))

    def _receive(self) -> None:
        for kind, number, body in self._link.receive():
            if kind == frames.FRAMES:
                process = self._processes[number]
                for kind, content in frames.take_frames(bytearray(body)):
                    self._on_frame(number, process, kind, content)
            elif kind == frames.ATTACHED:
                self._on_attached(number, json.loads(body))
            elif kind == frames.GONE:
                self._on_gone(self._processes.pop(number, None), **json.loads(body))
            elif kind == frames.NOTE:
                print_note(body.decode())
            elif kind == frames.WARNING:
                # A call may be waiting for the user, whose log could be a file or disabled.
                print(f"ziggurat: {body.decode()}", file=sys.stderr)
            elif kind == frames.STARTED:
                self._has_started = True

    def _on_attached(self, number: int, about: dict[str, Any]) -> None:
        settings = self.settings
        queue = ProcessQueue(credit=settings.max_tasks_per_child or math.inf)
        job = Job(self.project.client, about["id"], about["number"])
        self._processes[number] = _Process(job, queue)

        setup = {
            **self._setup,
            "initializer": settings.initializer and settings.initializer.plain(),
            "logging": forwarding.describe_loggers(),
            "refers_to_classes": True,
        }
        header = frames.SETUP_HEADER.pack(settings.idle_timeout, settings.time_limit or 0)
        content = frames.frame(frames.SETUP, header, pickle.dumps(setup, 4))

        blobs = settings.initializer.blobs() if settings.initializer else []
        self._link.send_to(number, blobs, content)

    def _on_frame(self, number: int, process: _Process, kind: int, body: bytes) -> None:
        if kind == frames.RESULT:
            self._on_result(process, body)
            if not process.queue.credit and not process.queue.calls:
                self._dismiss(number, process)
        elif kind == frames.PART:
            process.parts.append(body)
        elif kind == frames.OUTPUT and process.has_imported:
            process.printer.add(body[0], body[1:])
        elif kind == frames.LOG:
            thread, is_last = frames.LOG_HEADER.unpack_from(body)
            process.records[thread] += body[frames.LOG_HEADER.size :]
            if is_last:
                forwarding.handle(process.records.pop(thread))
        elif kind == frames.RETURNED:
            calls = [process.queue.remove(it) for it in array.array("Q", body)]
            process.queue.credit += len(calls)
            process.queue.is_slow = True
            # Only a process that is exiting returns the call that would run next.
            process.is_leaving |= not process.queue.calls
            self._queue_again(calls)
        else:
            self._on_state(process, kind, body)

    def _on_state(self, process: _Process, kind: int, body: bytes) -> None:
        text = body.decode(errors="replace")
        if kind == frames.IMPORTED:
            process.has_imported = True
        elif kind == frames.READY:
            process.printer.flush(None)
            process.is_ready, self._failed_starts = True, 0
        elif kind == frames.ERROR:
            self._fail_late(CallError(f"after its last call, a process has failed: {text}"))
        elif kind == frames.ENDED:
            process.crash, process.is_leaving = (bool(body[0]), text[1:]), True
        elif kind == frames.BYE:
            process.is_leaving = True
            process.has_programs = False
        elif kind == frames.WARNING and text not in self._warned:
            self._warned.add(text)
            log.warning("ziggurat: %s", text)

    def _fail_late(self, error: CallError) -> None:
        self._late_error = self._late_error or error
        _failed.add(self)

    def _on_result(self, process: _Process, body: bytes) -> None:
        number, is_ok, seconds, process.has_programs = frames.RESULT_HEADER.unpack_from(body)
        call = process.queue.remove(number)
        process.queue.is_slow = False
        self._scheduler.measured(call.kind, seconds)
        if process.woken_at is not None and not process.queue.calls:
            self._scheduler.measured_round_trip(time.monotonic() - process.woken_at - seconds)
        process.woken_at = None

        content = body[frames.RESULT_HEADER.size :]
        if process.parts:
            content, process.parts = b"".join([*process.parts, content]), []
        value, error = unpickled(is_ok, content)
        process.printer.flush(call.future)
        self._end(call, value, error)

    def _flush_output(self, process: _Process) -> None:
        call = process.queue.first()
        process.printer.flush(call and call.future)

    def _on_gone(self, process: Optional[_Process], chunk: str, cause: str, line: str) -> None:
        self._wanted = None
        hint = f"See: zg job logs {chunk}"
        is_stopped = process is not None and process.is_stopped
        if cause == "canceled" and not is_stopped:
            raise CallError(f"job {chunk} was canceled")

        crash = process and process.crash
        if (process is None or not process.is_ready) and cause not in ("left", "lost", "preempted"):
            self._failed_starts += 1
            if cause != "input_missing" or self._failed_starts >= _LOSSES_MAX:
                why = "a process used too much memory" if cause == "oom" else line
                raise CallError(f"{why or 'a process failed to start'}. {hint}")
        if process is None:
            return

        self._flush_output(process)
        if process.has_programs:
            text = (
                "a process exited before a program that a call had left running, so its files "
                f"may be missing. Wait for it in the call. {hint}"
            )
            self._fail_late(CallError(text))

        calls = [call for call, _ in process.queue.calls.values()]
        why = {
            "oom": "used too much memory",
            "input_missing": f"could not continue: {line}",
        }.get(cause) or (crash[1] if crash else "lost its worker")
        error = CallError(f"the process of this call {why}. {hint}")

        if not calls or cause in ("left", "preempted") or is_stopped:
            self._queue_again(calls)
        elif (
            crash and crash[0] and cause in ("failed", "oom") or cause == "oom" and len(calls) == 1
        ):
            self._queue_again(calls[1:])
            self._end(calls[0], None, error)
        else:
            self._suspect(calls, error)

    def _suspect(self, calls: list[Call], error: CallError) -> None:
        """Reruns the calls of a lost process, one at a time."""
        for call in calls:
            call.is_suspect = True
            call.losses += len(calls) == 1

        if calls[0].losses >= _LOSSES_MAX:
            self._complete(calls.pop(0), None, error)
        self._queue_again(calls)

    def _queue_again(self, calls: list[Call]) -> None:
        for call in reversed(calls):
            if call.is_stopped:
                self._complete(call, None, concurrent.futures.CancelledError())
            else:
                self._scheduler.waiting.appendleft(call)

    def _end(self, call: Call, value: Any, error: Optional[BaseException]) -> None:
        """Completes a call that has run, or retries it."""
        if error is None or call.failures >= self.settings.retries:
            return self._complete(call, value, error)

        call.failures += 1
        self._queue_again([call])

    def _complete(self, call: Call, value: Any, error: Optional[BaseException]) -> None:
        future = self._forget(call)
        # `stop` may have ended it.
        with contextlib.suppress(concurrent.futures.InvalidStateError):
            if error is None:
                future.set_result(value)
            else:
                future.set_exception(error)

    def _forget(self, call: Call) -> CallFuture:
        with self._lock:
            self._unfinished.discard(call)
            future, call.future = call.future, None
        return future


def _blobs_of(call: Call) -> set[Blob]:
    return {*call.function.blobs(), *call.arguments.blobs()}
