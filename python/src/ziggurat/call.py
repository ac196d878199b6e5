"""A call, its future, and its pickled function and arguments.

Large buffers are kept apart from the pickles, so that each is held and sent once however many
calls use it.
"""

from __future__ import annotations

import concurrent.futures
import functools
import importlib
import marshal
import os
import pickle
import sys
import threading
import types
import weakref
import zlib
from dataclasses import dataclass
from typing import Any, Callable, NamedTuple, Optional, TypeVar, Union

import cloudpickle

from .client import Job
from .worker.frames import BLOB_NAME_SIZE
from .worker.program import CallResult

T = TypeVar("T")

# A buffer with more bytes becomes a blob.
_LARGE = 64 << 10
# The same for a `bytes` or `str`. It exceeds the frames in which a pickler writes small values.
_PART_SIZE_MIN = 4 * _LARGE
# Number of bytes at each end of a buffer by which its earlier copy is looked up.
_SAMPLE_SIZE = 4_096
_SMALL_TYPES = {type(None), bool, int, float}


class CallFuture(concurrent.futures.Future[T]):
    """The future of a call.

    `job` is the job of the process that runs it, once there is one. `log` is the call's output.
    """

    job: Optional[Job] = None
    log: str = ""
    _has_begun = False
    # Asks the dispatcher to stop the call.
    _stop: Optional[Callable[[CallFuture], None]] = None

    def cancel(self) -> bool:
        """Returns True only if the call will never run.

        A call that was sent to a process counts as running.
        """
        if not super().cancel():
            return False
        # Otherwise `wait` would not return until the call's turn has come.
        self._begin()
        return True

    def stop(self) -> None:
        """Cancels the call, and ends its process if it is running. It then raises `CancelledError`.

        Other calls continue. A call that ends meanwhile keeps its result.
        """
        if not self.cancel() and not self.done() and self._stop is not None:
            self._stop(self)

    def result(self, timeout: Optional[float] = None) -> T:
        """Returns the value of the call, or raises its exception. Ctrl-C stops the call."""
        try:
            error = self.exception(timeout)
        except KeyboardInterrupt:
            # It would also have reached the processes of a local pool.
            self.stop()
            raise
        if error is None:
            return self._result

        # The base class ignores an exception that is false.
        try:
            raise error
        finally:
            del self, error

    def _begin(self) -> bool:
        """Marks the call as running, unless it was canceled.

        Any thread may call this, any number of times.
        """
        with self._condition:
            if self._has_begun:
                return self.running()
            self._has_begun = True
            return self.set_running_or_notify_cancel()


class Blob:
    """The copy of a large buffer."""

    def __init__(self, content: bytes) -> None:
        self.content = content
        self.name = os.urandom(BLOB_NAME_SIZE // 2).hex()


# The blobs that calls refer to, by their lengths and a checksum of their ends.
_blobs: weakref.WeakValueDictionary[tuple[int, int, int], Blob] = weakref.WeakValueDictionary()


def _blob(view: memoryview) -> Blob:
    key = len(view), zlib.crc32(view[:_SAMPLE_SIZE]), zlib.crc32(view[-_SAMPLE_SIZE:])
    known = _blobs.get(key)
    # All bytes are compared, because an array may have changed since the last call.
    if known is None or not known.content.startswith(view):
        known = _blobs[key] = Blob(view.tobytes())
    return known


class Pickled(NamedTuple):
    """A pickle in parts, and its buffers (PEP 574)."""

    parts: tuple[Union[bytes, Blob], ...]
    buffers: tuple[Blob, ...]

    def blobs(self) -> list[Blob]:
        return [part for part in self.parts if isinstance(part, Blob)] + list(self.buffers)

    def plain(self) -> tuple:
        """The same with the names of the blobs, in the form that a process receives."""
        parts = [part.name if isinstance(part, Blob) else part for part in self.parts]
        return parts, [blob.name for blob in self.buffers]


class PickledCallable(NamedTuple):
    function: Pickled
    # True for a plain function, which a process loads once. Any other callable has a state, of
    # which each call gets its own copy.
    is_shared: bool
    # The arguments of a `functools.partial`.
    bound: Optional[Pickled]

    def blobs(self) -> list[Blob]:
        return self.function.blobs() + (self.bound.blobs() if self.bound else [])

    def plain(self) -> tuple:
        return self.function.plain(), self.is_shared, self.bound and self.bound.plain()


class _MainGlobals(dict):
    """Stands for the global variables of `__main__`, so that the functions of a script share them
    on a worker too.
    """

    def __reduce__(self) -> tuple:
        return vars, (CallResult(importlib.import_module, "__main__"),)


class _Writer:
    """The file of a pickler, which writes each large `bytes` or `str` by a call of its own."""

    def __init__(self) -> None:
        self.parts: list[Union[bytes, Blob]] = []
        self.buffers: list[Blob] = []
        self.small: list[bytes] = []

    def write(self, data: Any) -> None:
        view = pickle.PickleBuffer(data).raw()
        if len(view) > _PART_SIZE_MIN:
            self.flush()
            self.parts.append(_blob(view))
        else:
            self.small.append(view.tobytes())

    def flush(self) -> None:
        joined, self.small = b"".join(self.small), []
        self.parts.append(_blob(memoryview(joined)) if len(joined) > _LARGE else joined)

    def is_in_band(self, buffer: pickle.PickleBuffer) -> bool:
        view = buffer.raw()
        if len(view) > _LARGE:
            self.buffers.append(_blob(view))
        return len(view) <= _LARGE


_CACHED = type(functools.lru_cache(abs))
_LOCKS = {type(make()): make for make in (threading.Lock, threading.RLock)}


class _Pickler(cloudpickle.CloudPickler):
    def reducer_override(self, value: Any) -> Any:
        kind = type(value)
        # cloudpickle drops the name of the file, which tracebacks need.
        if kind is types.CodeType:
            return marshal.loads, (marshal.dumps(value),)
        if kind is _CACHED and value.__module__ == "__main__":
            decorator = CallResult(functools.lru_cache, *value.cache_parameters().values())
            return decorator, (value.__wrapped__,)
        # A forked process has its own copy of a lock too.
        if kind in _LOCKS:
            return _LOCKS[kind], ()

        # Writes would not reach the file, so they must fail.
        if kind.__name__ == "memmap" and kind.__module__.startswith("numpy"):
            array = (
                sys.modules["numpy"]
                .array(value, copy=not value.flags.contiguous, order="A", subok=False)
                .view()
            )
            array.flags.writeable = False
            return array.__reduce_ex__(5)

        return super().reducer_override(value)


def pickled(value: Any, imports_script: bool) -> Pickled:
    """If the workers import the script, its functions can be sent by name, as in a local pool."""
    try:
        return _by_value(value)
    except (TypeError, pickle.PicklingError) as error:
        if not imports_script:
            raise
        try:
            return Pickled((pickle.dumps(value),), ())
        except Exception:
            raise error from None


def pickled_callable(function: Callable, imports_script: bool) -> PickledCallable:
    bound = None
    if type(function) is functools.partial:
        bound = pickled((function.args, function.keywords), imports_script)
        function = function.func

    is_shared = isinstance(function, (types.FunctionType, _CACHED, type))
    return PickledCallable(pickled(function, imports_script), is_shared, bound)


def pickled_arguments(positional: tuple, named: dict, imports_script: bool) -> Pickled:
    if not named and _SMALL_TYPES.issuperset(map(type, positional)):
        return Pickled((pickle.dumps((positional, named)),), ())
    return pickled((positional, named), imports_script)


def unpickled(is_ok: bool, content: bytes) -> tuple[Any, Optional[BaseException]]:
    """The value of a call, or its exception."""
    if is_ok:
        try:
            return pickle.loads(content), None
        except BaseException as error:
            return None, error

    content, summary, text = pickle.loads(content)
    try:
        raised = pickle.loads(content)
    except BaseException:
        # Some exceptions cannot be pickled, or not be made from their own arguments.
        raised = RuntimeError(summary)
    raised.__cause__ = _RemoteTraceback(text)
    return None, raised


class _RemoteTraceback(Exception):
    """The traceback of an exception on a worker, shown as its cause."""

    def __str__(self) -> str:
        return f'\n"""\n{self.args[0]}"""'


def _by_value(value: Any) -> Pickled:
    writer = _Writer()
    pickler = _Pickler(writer, protocol=5, buffer_callback=writer.is_in_band)
    pickler.globals_ref[id(vars(sys.modules["__main__"]))] = _MainGlobals()
    pickler.dump(value)
    writer.flush()
    return Pickled(tuple(writer.parts), tuple(writer.buffers))


class Kind(NamedTuple):
    """Identifies the code of a function, whose calls are expected to take equally long."""

    name: str
    place: Any


def kind_of(function: Callable) -> Kind:
    while isinstance(function, functools.partial):
        function = function.func
    code = getattr(function, "__code__", None)
    name = getattr(function, "__name__", None)
    return Kind(
        name if isinstance(name, str) else type(function).__name__,
        code and (code.co_filename, code.co_firstlineno),
    )


@dataclass(eq=False)
class Call:
    # `None` once the call has ended, so that the executor does not keep its result.
    future: Optional[CallFuture]
    kind: Kind
    function: PickledCallable
    arguments: Pickled
    failures: int = 0
    # True if it was in a process that vanished, so that it may have been the cause. It then runs
    # alone, and `losses` counts how often that has happened.
    is_suspect: bool = False
    losses: int = 0
    is_stopped: bool = False
