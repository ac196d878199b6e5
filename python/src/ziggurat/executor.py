"""Functions on a cluster, with the interface of `concurrent.futures`.

`call.py` pickles the calls, `schedule.py` decides which process gets them, `dispatcher.py` talks to
the processes through a child `zg`, and `worker/` runs there. This file has the interface, and ends
the work when the program ends.
"""

from __future__ import annotations

import atexit
import collections
import concurrent.futures
import datetime
import itertools
import os
import re
import sys
import threading
import time
import weakref
from typing import (
    TYPE_CHECKING,
    Any,
    Callable,
    Container,
    Iterable,
    Iterator,
    Optional,
    TypeVar,
    Union,
)

from . import progress as progress_bar
from . import script
from .call import (
    Call,
    CallFuture,
    Kind,
    PickledCallable,
    kind_of,
    pickled,
    pickled_arguments,
    pickled_callable,
)
from .client import Client, log
from .dispatcher import Dispatcher, ProcessSettings
from .error import CallError
from .project import Project
from .worker.child import flush_output

if TYPE_CHECKING:
    from typing_extensions import ParamSpec

    P = ParamSpec("P")

T = TypeVar("T")
Seconds = Union[float, str, datetime.timedelta]

# The options of `zg submit` that an executor sets itself, or that have no meaning for calls. With
# `cache`, a trusted worker could pass on a result that the worker of another account has made.
_RESERVED = """array command shell program program_file noop entries param table
    each_line each_file each_row replace jobs output keep stdout stderr max_fails retry_on
    retry_wait signal idempotency_key redundancy cache stdin host_stdin
    resume keep_results old_value""".split()
_UNITS = {"ms": 0.001, "s": 1, "m": 60, "h": 3_600, "d": 86_400}

# The dispatchers that may have work.
_dispatchers: weakref.WeakSet[Dispatcher] = weakref.WeakSet()


class Executor(concurrent.futures.Executor):
    """Runs functions on a cluster, in place of `ProcessPoolExecutor`. The project directory and the
    environment are uploaded automatically.

    `max_workers` limits the processes at a time [default: the cluster's CPUs], and
    `max_tasks_per_child` the calls in each. `initializer(*initargs)` runs at the start of each
    process, which exits after `idle_timeout` without a call. `mp_context` is ignored.

    A call that raises an exception or ends its process runs again up to `retries` times. One that
    takes longer than `time_limit`, in seconds or as in `"10m"`, fails with `CallError`.

    `python` names an interpreter on the workers, to use instead of this one. Other options are the
    same as for `zg submit`, and apply to each process: `cpus=2`, `mem="4GiB"`, `gpus=1`,
    `input=["data.csv"]`, `env={"A": "1"}`, `image="box.tar"`, `copy=True`.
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
        time_limit: Optional[Seconds] = None,
        idle_timeout: Seconds = 10,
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
        check_options(flags)

        self.client = client or Client()
        self._max_workers = max_workers
        imports_script = script.is_importable()
        start = initializer and pickled((initializer, tuple(initargs)), imports_script)
        self._settings = ProcessSettings(
            max_workers=max_workers,
            max_tasks_per_child=max_tasks_per_child,
            retries=retries,
            imports_script=imports_script,
            initializer=start,
            time_limit=None if time_limit is None else _seconds("time_limit", time_limit),
            idle_timeout=_seconds("idle_timeout", idle_timeout),
        )
        self._python, self._flags = python, flags
        # The last function, so that the calls of a loop share one copy.
        self._function: Optional[PickledCallable] = None
        self._lock = threading.Lock()
        self._start()

    def _start(self) -> None:
        project = Project(self.client, self._python, self._flags)
        self._dispatcher = Dispatcher(project, self._settings)
        _dispatchers.add(self._dispatcher)
        weakref.finalize(self, self._dispatcher.close).atexit = False
        # `None` after the first submit.
        self._surroundings: Optional[tuple] = (os.getcwd(), dict(os.environ))

    def _follow_surroundings(self) -> None:
        """The processes of a local pool get the directory and environment variables of its first
        submit.
        """
        with self._lock:
            before, is_usable = self._surroundings, self._dispatcher.is_usable()
            if before not in (None, (os.getcwd(), os.environ)) and is_usable:
                self._dispatcher.close()
                self._start()
            self._surroundings = None

    def submit(  # type: ignore[override]
        self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> CallFuture[T]:
        """Calls a function. It is pickled each time, with the globals that it uses."""
        return next(self._submit(fn, kind_of(fn), [[(args, kwargs)]]))[0]

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: Optional[float] = None,
        chunksize: int = 1,
        buffersize: Optional[int] = None,
        progress: bool = False,
    ) -> Iterator[T]:
        """Calls a function for each item, and returns the results in order.

        `buffersize` limits the calls whose results have not been returned. `chunksize` has no
        effect, because short calls are sent in groups anyway. `progress` shows a bar.
        """
        if isinstance(chunksize, int) and chunksize < 1:
            raise ValueError("chunksize must be >= 1.")
        if buffersize is not None and not isinstance(buffersize, int):
            raise TypeError("buffersize must be an integer or None")
        if buffersize is not None and buffersize < 1:
            raise ValueError("buffersize must be None or > 0")
        if buffersize is not None and progress:
            raise ValueError("progress needs the total number of calls; omit buffersize")

        end = None if timeout is None else time.monotonic() + timeout
        items = ((arguments, {}) for arguments in zip(*iterables))
        first = itertools.islice(items, buffersize)
        groups = self._submit(fn, kind_of(fn), itertools.chain([first], ([it] for it in items)))
        futures = next(groups)
        if progress and futures:
            progress_bar.show(futures)
        return _results(collections.deque(futures), groups if buffersize else iter(()), end)

    def _submit(
        self, fn: Callable, kind: Kind, groups: Iterable[Iterable[tuple[tuple, dict]]]
    ) -> Iterator[list[CallFuture]]:
        """Submits one group of arguments in each step, and yields their futures."""
        if self._dispatcher.pid != os.getpid():
            raise RuntimeError(
                "this executor belongs to another process; create one in this process"
            )

        if self._surroundings is not None:
            self._follow_surroundings()

        imports_script, function = self._settings.imports_script, None
        for group in groups:
            futures, calls = [], []
            stop = self._dispatcher.stop_call
            for positional, named in group:
                future: CallFuture = CallFuture()
                future._stop = stop
                futures.append(future)
                try:
                    function = function or self._pickled(fn)
                    arguments = pickled_arguments(positional, named, imports_script)
                    calls.append(Call(future, kind, function, arguments))
                except (Exception, SystemExit) as error:
                    future._begin()
                    future.set_exception(error)

            self._dispatcher.add(calls)
            yield futures

    def _pickled(self, fn: Callable) -> PickledCallable:
        function = pickled_callable(fn, self._settings.imports_script)
        if function != self._function:
            self._function = function
        return self._function

    def restart(self) -> None:
        """Waits for all calls, then uses the current code, venv and environment variables
        for later calls.
        """
        try:
            self.shutdown()
        finally:
            self._start()

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Stops accepting calls. `cancel_futures` cancels the calls that are not running. Ctrl-C
        while waiting cancels all. Raises `CallError` if a thread or a program that a call had left
        running has not finished.
        """
        self._dispatcher.close(cancel_futures)
        if wait:
            _wait(self._dispatcher)

    def terminate_workers(self) -> None:
        """Cancels all calls and their jobs at once, and stops accepting calls."""
        self._dispatcher.stop()

    kill_workers = terminate_workers

    def __exit__(self, kind: Any, error: Any, traceback: Any) -> bool:
        if kind is None:
            self.shutdown()
        else:
            self.terminate_workers()
        return False


def check_options(flags: dict[str, Any], allowed: Container[str] = ()) -> None:
    for name in flags:
        if name in _RESERVED and name not in allowed:
            raise TypeError(f"calls do not accept the option {name}; use Client.submit")


def _seconds(name: str, value: Seconds) -> float:
    seconds = value.total_seconds() if isinstance(value, datetime.timedelta) else value
    part = r"(\d+(?:\.\d+)?)(ms|s|m|h|d)"
    if isinstance(seconds, str):
        parts = re.findall(part, seconds) if re.fullmatch(f"(?:{part})+", seconds) else []
        seconds = sum(float(number) * _UNITS[unit] for number, unit in parts)
    if not seconds > 0:
        raise ValueError(
            f"{name} must be a positive time such as 90, '90s' or '1h30m', not {value!r}"
        )
    return seconds


def _results(
    futures: collections.deque[CallFuture], later: Iterator[list[CallFuture]], end: Optional[float]
) -> Iterator[Any]:
    """`later` submits a further call whenever a result is returned."""
    try:
        while futures:
            futures += next(later, ())
            futures[0].exception(None if end is None else end - time.monotonic())
            # Results are not kept after they were returned.
            yield futures.popleft().result()
    except KeyboardInterrupt:
        for future in futures:
            future.stop()
        raise
    finally:
        for future in futures:
            future.cancel()


def _wait(dispatcher: Dispatcher) -> None:
    try:
        dispatcher.wait()
    except BaseException:
        dispatcher.stop()
        raise

    error = dispatcher.take_loss()
    if error is not None:
        raise error


@atexit.register
def _on_exit() -> None:
    """Waits for the calls, as a local pool does, unless an exception has ended the program."""
    # A forked process has inherited its parent's dispatchers.
    dispatchers = [dispatcher for dispatcher in _dispatchers if dispatcher.pid == os.getpid()]
    try:
        for dispatcher in [] if hasattr(sys, "last_value") else dispatchers:
            dispatcher.close()
            _wait(dispatcher)
    except CallError as error:
        # An exception in an exit handler would leave the exit code at 0.
        log.error("ziggurat: %s", error)
        flush_output()
        os._exit(1)
    finally:
        for dispatcher in dispatchers:
            dispatcher.stop()
