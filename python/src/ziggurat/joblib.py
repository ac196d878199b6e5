"""Runs `joblib.Parallel` on a cluster. scikit-learn uses joblib, so it works too.

import joblib, ziggurat.joblib

with joblib.parallel_config("ziggurat", n_jobs=100):
    search.fit(x, y)
"""

from __future__ import annotations

from typing import Any, Callable, Optional

from joblib.parallel import AutoBatchingMixin, ParallelBackendBase, register_parallel_backend

from .call import CallFuture, kind_of
from .client import Client
from .executor import Executor


class ZigguratBackend(AutoBatchingMixin, ParallelBackendBase):
    """Options are those of `Executor`. joblib itself packs short calls together."""

    supports_retrieve_callback = True
    supports_timeout = True
    default_n_jobs = -1
    # Seconds of work in a batch. Each is a process of its own, which has to import the modules of
    # its calls.
    MIN_IDEAL_BATCH_DURATION = 2.0
    MAX_IDEAL_BATCH_DURATION = 10.0

    def __init__(
        self,
        nesting_level: Optional[int] = None,
        inner_max_num_threads: Optional[int] = None,
        **options: Any,
    ):
        super().__init__(nesting_level=nesting_level, inner_max_num_threads=inner_max_num_threads)
        self._options, self._executor, self._n_jobs = options, None, None

    def effective_n_jobs(self, n_jobs: Optional[int]) -> int:
        """The number of calls at a time. -1 = as many as the cluster has CPUs."""
        if n_jobs == 0:
            raise ValueError("n_jobs is 0, but at least one call has to run")
        if n_jobs is not None and n_jobs > 0:
            return n_jobs
        # With 1, joblib would run the calls on this machine.
        cpus, gpus = float(self._options.get("cpus", 1)), float(self._options.get("gpus", 0))
        return max(2, self._client().count_slots(cpus, gpus))

    def configure(self, n_jobs: int = 1, parallel: Any = None, **_: Any) -> int:
        self.parallel, self._n_jobs = (
            parallel,
            n_jobs if n_jobs is not None and n_jobs > 0 else None,
        )
        return self.effective_n_jobs(n_jobs)

    def submit(self, func: Callable, callback: Optional[Callable] = None) -> CallFuture:
        # `func` is a batch, whose job is named after its first function.
        items = getattr(func, "items", None)
        future = self._open()._submit(func, kind_of(items[0][0] if items else func), [((), {})])[0]
        if callback is not None:
            future.add_done_callback(callback)
        return future

    # The name of `submit` before joblib 1.5.
    apply_async = submit

    def retrieve_result_callback(self, out: CallFuture) -> Any:
        return out.result()

    def terminate(self) -> None:
        if self._executor is not None:
            self._executor.shutdown(wait=False)
            self._executor = None
        self.reset_batch_stats()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        if self._executor is not None:
            self._executor.terminate_workers()
            self._executor = None

    def _open(self) -> Executor:
        if self._executor is None:
            self._executor = Executor(
                **{"max_workers": self._n_jobs, **self._options, "client": self._client()}
            )
        return self._executor

    def _client(self) -> Client:
        if self._options.get("client") is None:
            self._options["client"] = Client()
        return self._options["client"]


register_parallel_backend("ziggurat", ZigguratBackend)
