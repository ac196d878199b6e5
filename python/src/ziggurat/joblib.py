"""Runs `joblib.Parallel` on a cluster. scikit-learn uses joblib, so it works too.

import joblib, ziggurat.joblib

with joblib.parallel_config("ziggurat", n_jobs=100):
    search.fit(x, y)
"""

from __future__ import annotations

import functools
import os
import time
from typing import Any, Callable, NamedTuple, Optional

from joblib.parallel import AutoBatchingMixin, ParallelBackendBase, register_parallel_backend

from .call import CallFuture, kind_of
from .client import Client
from .executor import Executor

# The options of joblib's own backends, by the names that an executor has for them.
_OPTIONS = {
    "initializer": "initializer",
    "initargs": "initargs",
    "idle_worker_timeout": "idle_timeout",
    "maxtasksperchild": "max_tasks_per_child",
}
# The options that only tune how data reaches local processes.
_TUNING = {"max_nbytes", "temp_folder", "mmap_mode", "prefer", "require", "verbose", "context"}


class _IdleExecutor(NamedTuple):
    executor: Executor
    # The arguments from which it was created.
    key: tuple
    since: float


# The executor of the last `Parallel`. The next one uses it while its processes are still running.
_idle: list[_IdleExecutor] = []


class ZigguratBackend(AutoBatchingMixin, ParallelBackendBase):
    """Accepts the options of `Executor`. joblib itself packs short calls together."""

    supports_retrieve_callback = True
    supports_timeout = True
    default_n_jobs = -1

    def __init__(
        self,
        nesting_level: Optional[int] = None,
        inner_max_num_threads: Optional[int] = None,
        **options: Any,
    ):
        super().__init__(nesting_level=nesting_level, inner_max_num_threads=inner_max_num_threads)
        if inner_max_num_threads is not None:
            raise ValueError("the ziggurat backend accepts cpus= instead of inner_max_num_threads=")
        self._options = {_OPTIONS.get(name, name): value for name, value in options.items()}
        self._executor: Optional[Executor] = None
        self._key: tuple = ()

    def effective_n_jobs(self, n_jobs: Optional[int]) -> int:
        """The number of calls at a time. -1 = as many as the cluster has CPUs."""
        if n_jobs == 0:
            raise ValueError("n_jobs is 0, but at least one call has to run")
        if n_jobs is not None and n_jobs > 0:
            return n_jobs
        # With 1, joblib would run the calls on this machine.
        cpus, gpus = float(self._options.get("cpus", 1)), float(self._options.get("gpus", 0))
        return max(2, (self._options.get("client") or _client()).count_slots(cpus, gpus))

    def configure(self, n_jobs: int = 1, parallel: Any = None, **options: Any) -> int:
        for name in options.keys() - _OPTIONS.keys() - _TUNING:
            raise TypeError(f"the ziggurat backend does not accept {name}= from Parallel")
        if options.get("mmap_mode") in ("r+", "w+"):
            raise ValueError("calls on a cluster cannot write to shared arrays: remove mmap_mode=")

        own = {_OPTIONS[name]: value for name, value in options.items() if name in _OPTIONS}
        max_workers = n_jobs if n_jobs is not None and n_jobs > 0 else None
        self.parallel = parallel
        self._key = (
            {"max_workers": max_workers, **self._options, **own},
            os.getcwd(),
            {**os.environ},
        )
        return self.effective_n_jobs(n_jobs)

    def submit(self, func: Callable, callback: Optional[Callable] = None) -> CallFuture:
        # `func` is a batch, whose job is named after its first function.
        items = getattr(func, "items", None)
        kind = kind_of(items[0][0] if items else func)
        (future,) = next(self._open()._submit(func, kind, [[((), {})]]))
        if callback is not None:
            future.add_done_callback(callback)
        return future

    # The name of `submit` before joblib 1.5.
    apply_async = submit

    def retrieve_result_callback(self, out: CallFuture) -> Any:
        return out.result()

    def terminate(self) -> None:
        if self._executor is not None:
            _idle[:] = [_IdleExecutor(self._executor, self._key, time.monotonic())]
            self._executor = None
        self.reset_batch_stats()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        if self._executor is not None:
            self._executor.terminate_workers()
            self._executor = None

    def _open(self) -> Executor:
        if self._executor is None:
            options = self._key[0]
            client = options.get("client") or _client()
            self._executor = _take_idle(self._key) or Executor(**{**options, "client": client})
        return self._executor


@functools.lru_cache(maxsize=1)
def _client_for(*_: Optional[str]) -> Client:
    return Client()


def _client() -> Client:
    return _client_for(*map(os.environ.get, ["ZG_URL", "ZG_TOKEN", "ZG_CLUSTER"]))


def _take_idle(key: tuple) -> Optional[Executor]:
    try:
        executor, made_from, since = _idle.pop()
        is_same = made_from == key
    except (IndexError, ValueError):
        # Arrays among the arguments of an initializer cannot be compared.
        return None
    is_recent = time.monotonic() - since < executor._settings.idle_timeout
    return executor if is_same and is_recent and executor._dispatcher.is_usable() else None


register_parallel_backend("ziggurat", ZigguratBackend)
