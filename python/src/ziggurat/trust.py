"""Decides whether the results of a chunk may be unpickled.

A pickle runs any code in the process that loads it, and a worker can replace the results of the
chunks that it runs. So results are read only from the caller's own jobs, on the cluster's workers
and the caller's own.
"""

from __future__ import annotations

from typing import Any, Optional

from .client import Job
from .error import CallError, ZigguratError

# The account of a worker that serves only operators, whose jobs have no owner.
_OPERATOR = "operator"


def check_owner(job: Job) -> None:
    """Raises `CallError` unless the job belongs to the caller."""
    owner = job.info()["owner"]
    if owner != job.client.request("GET", "/caller")["account"]:
        raise CallError(
            f"job {job.number} belongs to {owner or _OPERATOR}. Its results are not unpickled, "
            f"because that could run any code here. For its files, run: zg get {job.number}"
        )


def check_worker(job: Job, node_id: Optional[str]) -> None:
    """Raises `CallError` unless this worker belongs to the cluster or to the owner of the job."""
    node = _find_node(job, node_id)
    if node is not None and node["account"] is None:
        return

    info = job.info()
    if node is None:
        # Ephemeral workers are removed when they exit, so check the job instead.
        if info["ran_on_own_workers"]:
            return
        source = f"worker {node_id}, which has left and may have belonged to another account"
    elif node["account"] == (info["owner"] or _OPERATOR):
        return
    else:
        source = f"{node['name']}, a worker of {node['account']}"

    raise CallError(
        f"job {job.number} has results from {source}. They are not unpickled, because that could "
        "run any code here. Leave out project=, or select your own workers with node="
    )


def _find_node(job: Job, node_id: Optional[str]) -> Optional[dict[str, Any]]:
    try:
        node = job.client.request("GET", f"/nodes/{node_id}")
    except ZigguratError as error:
        if error.status == 404:
            return None
        raise
    # If no node has this UUID, the gateway tries it as a name.
    return node if node["id"] == node_id else None
