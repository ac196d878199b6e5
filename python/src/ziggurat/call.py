"""A call, its future, and its pickled function and arguments.

Large buffers are kept apart from the pickles, so that each is held and stored once however many
calls use it.
"""

from __future__ import annotations

import concurrent.futures
import functools
import importlib
import marshal
import pickle
import sys
import threading
import types
import weakref
import zlib
from dataclasses import dataclass
from typing import Any, Callable, NamedTuple, Optional, Union

import cloudpickle

from .client import Job

# A buffer with more bytes becomes a stored file.
_LARGE = 1 << 20
# Number of bytes at each end of a buffer by which its earlier copy is looked up.
_SAMPLE_SIZE = 4_096


class CallFuture(concurrent.futures.Future):
    """The future of a call.

    `job` is the job that runs it, once there is one, and `log` is what it has printed.
    """

    job: Optional[Job] = None
    log: str = ""

    def cancel(self) -> bool:
        """Returns True only if the call will never run.

        A call in a submitted job counts as running.
        """
        if not super().cancel():
            return False
        # Otherwise `wait` would not return until the call's turn has come.
        self._begin()
        return True

    def _begin(self) -> bool:
        """Marks the call as running, unless it was canceled.

        Any thread may call this, any number of times.
        """
        with self._condition:
            if self.__dict__.setdefault("_has_begun", False):
                return self.running()
            self._has_begun = True
            return self.set_running_or_notify_cancel()


class Blob:
    """The copy of a large buffer."""

    def __init__(self, content: bytes) -> None:
        self.content = content
        # Its SHA-256, once it was needed.
        self.digest: Optional[str] = None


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


class _MainGlobals(dict):
    """Stands for the global variables of `__main__`, so that the functions of a script share them
    on a worker too.
    """

    def __reduce__(self) -> tuple:
        return vars, (_Result(importlib.import_module, "__main__"),)


class _Writer:
    """The file of a pickler, which writes each large `bytes` or `str` by a call of its own."""

    def __init__(self) -> None:
        self.parts: list[Union[bytes, Blob]] = []
        self.buffers: list[Blob] = []
        self.small: list[bytes] = []

    def write(self, data: Any) -> None:
        view = pickle.PickleBuffer(data).raw()
        if len(view) > _LARGE:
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


class _Result:
    """Stands for the result of a call in the process that loads the pickle."""

    def __init__(self, function: Callable, *arguments: Any) -> None:
        self.reduced = function, arguments

    def __reduce__(self) -> tuple:
        return self.reduced

    def __call__(self) -> None:
        """Lets it stand for the function of another reduction, which must be callable."""


_CACHED = type(functools.lru_cache(abs))
_LOCKS = {type(make()): make for make in (threading.Lock, threading.RLock)}


class _Pickler(cloudpickle.CloudPickler):
    def reducer_override(self, value: Any) -> Any:
        kind = type(value)
        # cloudpickle drops the name of the file, which tracebacks need.
        if kind is types.CodeType:
            return marshal.loads, (marshal.dumps(value),)
        if kind is _CACHED and value.__module__ == "__main__":
            decorator = _Result(functools.lru_cache, *value.cache_parameters().values())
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
    function: Pickled
    arguments: Pickled
    failures: int = 0
    # True if it was in a process that vanished, so that it may have been the cause.
    is_suspect: bool = False
