"""Run Python functions and programs on a Ziggurat cluster.

`Executor` runs functions, like `concurrent.futures`. `spawn` runs them in a job that outlives this
program. `Client` submits programs and stores files.
"""

from .call import CallFuture
from .client import Client, Job
from .error import CallError, ZigguratError
from .executor import Executor
from .spawned import SpawnedJob, job, spawn

__all__ = [
    "CallError",
    "CallFuture",
    "Client",
    "Executor",
    "Job",
    "SpawnedJob",
    "ZigguratError",
    "job",
    "spawn",
]
