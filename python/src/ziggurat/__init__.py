"""Run Python functions and programs on a Ziggurat cluster.

`Executor` runs functions, like `concurrent.futures`. `Client` submits programs and stores files.
"""

from .call import CallFuture
from .client import Client, Job
from .error import CallError, ZigguratError
from .executor import Executor

__all__ = ["CallError", "CallFuture", "Client", "Executor", "Job", "ZigguratError"]
