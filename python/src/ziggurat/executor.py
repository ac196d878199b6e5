"""Functions on a cluster, with the interface of `concurrent.futures`.

`call.py` pickles the calls, `batch.py` decides which share a process, `dispatcher.py` submits and
watches their jobs, and `runner.py` runs them. This file has the interface, and ends the work when
the program ends.
"""

from __future__ import annotations

import atexit
import concurrent.futures
import datetime
import os
import re
import signal
import sys
import threading
import time
import weakref
from typing import Any, Callable, Iterable, Iterator, Optional, Union

from . import progress as progress_bar
from . import script
from .batch import Batcher
from .call import Call, CallFuture, Kind, Pickled, kind_of, pickled
from .client import Client
from .dispatcher import Dispatcher
from .project import Project
from .wave import ProcessSettings

# The options of `zg submit` that an executor sets itself, or that have no meaning for calls. With
# `cache`, a trusted worker could pass on a result that the worker of another account has made.
_RESERVED = """array command shell program program_file noop entries param table
    each_line each_file each_row replace jobs output keep stdout stderr max_fails retry_on
    retry_wait signal idempotency_key redundancy cache""".split()
_UNITS = {"ms": 0.001, "s": 1, "m": 60, "h": 3_600, "d": 86_400}

# The dispatchers that may have work.
_dispatchers: weakref.WeakSet[Dispatcher] = weakref.WeakSet()


class Executor(concurrent.futures.Executor):
    """Runs functions on a cluster, in place of `ProcessPoolExecutor`. The folder and the
    environment travel along.

    `max_workers` limits the processes at a time [default: the cluster's CPUs], and
    `max_tasks_per_child` the calls in each. `initializer(*initargs)` runs at the start of each
    process. `mp_context` is ignored.

    A call that raises an exception or ends its process runs again up to `retries` times. One that
    takes longer than `time_limit`, in seconds or as in `"10m"`, fails with `CallError`.

    `python` names an interpreter on the workers, to use instead of this one. Further options are
    those of `zg submit`, and apply to each process: `cpus=2`, `mem="4GiB"`, `gpus=1`,
    `input=["data.csv"]`, `env={"A": "1"}`, `image="box.tar"`.
    """

    def __init__(
        self,
        max_workers: Optional[int] = None,
        mp_context: Any = None,
        initializer: Optional[Callable] = None,
        initargs: Iterable = (),
        *,
        max_tasks_per_child: Optional[int] = None,
        retries: int = 0,
        time_limit: Union[float, str, datetime.timedelta, None] = None,
        client: Optional[Client] = None,
        python: Optional[str] = None,
        **flags: Any,
    ) -> None:
        for name, value in [
            ("max_workers", max_workers),
            ("max_tasks_per_child", max_tasks_per_child),
        ]:
            if value is not None and value <= 0:
                raise ValueError(f"{name} must be greater than 0")
        if not isinstance(retries, int) or retries < 0:
            raise ValueError(f"retries must be 0 or more, not {retries!r}")
        if initializer is not None and not callable(initializer):
            raise TypeError("initializer must be a callable")
        for name in filter(flags.__contains__, _RESERVED):
            raise TypeError(f"an executor does not take the option {name}; use Client.submit")

        self.client = client or Client()
        self._max_workers = max_workers
        self._imports_script = script.is_importable()
        start = (
            None
            if initializer is None
            else pickled((initializer, tuple(initargs)), self._imports_script)
        )
        settings = ProcessSettings(self._imports_script, start, _seconds(time_limit))
        project = Project(self.client, python, flags)
        batcher = Batcher(max_workers, max_tasks_per_child)
        self._dispatcher = Dispatcher(project, batcher, settings, retries)
        # The last function, so that the calls of a loop share one copy.
        self._function: Optional[Pickled] = None

        _dispatchers.add(self._dispatcher)
        weakref.finalize(self, self._dispatcher.close).atexit = False
        for number in (signal.SIGTERM, signal.SIGHUP):
            if (
                threading.current_thread() is threading.main_thread()
                and signal.getsignal(number) == signal.SIG_DFL
            ):
                signal.signal(number, _on_terminate)

    def submit(self, fn: Callable, /, *args: Any, **kwargs: Any) -> CallFuture:
        """Calls a function.

        Calls that are submitted soon after each other are batched like those of `map`.
        """
        return self._submit(fn, kind_of(fn), [(args, kwargs)])[0]

    def map(  # type: ignore[override]
        self,
        fn: Callable,
        *iterables: Iterable,
        timeout: Optional[float] = None,
        chunksize: int = 1,
        progress: bool = False,
    ) -> Iterator[Any]:
        """Calls a function for each item, and returns the results in order.

        `chunksize` has no effect, because batches size themselves. `progress` shows a bar.
        """
        if isinstance(chunksize, int) and chunksize < 1:
            raise ValueError("chunksize must be >= 1.")
        end = None if timeout is None else time.monotonic() + timeout
        futures = self._submit(fn, kind_of(fn), ((arguments, {}) for arguments in zip(*iterables)))
        if progress and futures:
            progress_bar.show(futures)
        return _results(futures, end)

    def _submit(
        self, fn: Callable, kind: Kind, arguments: Iterable[tuple[tuple, dict]]
    ) -> list[CallFuture]:
        if self._dispatcher.pid != os.getpid():
            raise RuntimeError(
                "this executor belongs to another process; create one in this process"
            )

        futures = []
        calls = []
        function = None
        for packed in arguments:
            futures.append(CallFuture())
            try:
                if function is None:
                    function = pickled(fn, self._imports_script)
                    function = self._function = (
                        self._function if function == self._function else function
                    )
                calls.append(
                    Call(futures[-1], kind, function, pickled(packed, self._imports_script))
                )
            except Exception as error:
                futures[-1]._begin()
                futures[-1].set_exception(error)

        self._dispatcher.add(calls)
        return futures

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Takes no more calls.

        `cancel_futures` cancels those that are not running. Ctrl-C while waiting cancels all.
        """
        self._dispatcher.close(cancel_futures)
        if wait:
            _wait(self._dispatcher)

    def terminate_workers(self) -> None:
        """Cancels all calls and their jobs at once, and takes no more calls."""
        self._dispatcher.stop()

    kill_workers = terminate_workers

    def __exit__(self, kind: Any, error: Any, traceback: Any) -> bool:
        if kind is None:
            self.shutdown()
        else:
            self.terminate_workers()
        return False


def _seconds(limit: Union[float, str, datetime.timedelta, None]) -> Optional[float]:
    seconds = limit.total_seconds() if isinstance(limit, datetime.timedelta) else limit
    part = r"(\d+(?:\.\d+)?)(ms|s|m|h|d)"
    if isinstance(limit, str):
        parts = re.findall(part, limit) if re.fullmatch(f"(?:{part})+", limit) else []
        seconds = sum(float(number) * _UNITS[unit] for number, unit in parts)
    if seconds is not None and not seconds > 0:
        raise ValueError(
            f"time_limit must be a positive time such as 90, '90s' or '1h30m', not {limit!r}"
        )
    return seconds


def _results(futures: list[CallFuture], end: Optional[float]) -> Iterator[Any]:
    try:
        futures.reverse()
        while futures:
            futures[-1].exception(None if end is None else end - time.monotonic())
            # Results are not kept after they were returned.
            yield futures.pop().result()
    finally:
        for future in futures:
            future.cancel()


def _wait(dispatcher: Dispatcher) -> None:
    try:
        dispatcher.wait()
    except BaseException:
        dispatcher.stop()
        raise


def _own_dispatchers() -> list[Dispatcher]:
    """Without those that a forked process has inherited."""
    return [dispatcher for dispatcher in _dispatchers if dispatcher.pid == os.getpid()]


def _on_terminate(number: int, frame: Any) -> None:
    signal.signal(number, signal.SIG_DFL)
    for dispatcher in _own_dispatchers():
        dispatcher.cancel_jobs()
    os.kill(os.getpid(), number)


@atexit.register
def _on_exit() -> None:
    """Waits for the calls, as a local pool does, unless an exception has ended the program."""
    dispatchers = _own_dispatchers()
    try:
        for dispatcher in [] if hasattr(sys, "last_value") else dispatchers:
            dispatcher.close()
            dispatcher.wait()
    finally:
        for dispatcher in dispatchers:
            dispatcher.stop()
