"""Calls in an ordinary job, which outlives this program: one chunk for each."""

from __future__ import annotations

import io
import pickle
import uuid
from typing import Any, Callable, Generic, Iterable, Optional, TypeVar, Union

from . import script, shipping, trust
from .call import kind_of, pickled_arguments, pickled_callable, unpickled
from .client import Client, Job
from .error import CallError
from .executor import check_options
from .project import Project, job_name, literal
from .worker.frames import DIRECTORY
from .worker.single import PLACE, RESULT

T = TypeVar("T")


class SpawnedJob(Job, Generic[T]):
    """A job of `spawn`. It also has the other methods of `Job`."""

    def results(self, timeout: Optional[float] = None) -> list[T]:  # type: ignore[override]
        """Waits until the job has ended, and returns the values of its calls in order.

        Raises the exception of the first call that has failed. `zg get` fetches their files.
        """
        trust.check_owner(self)
        self.wait(timeout)
        trusted: set[Optional[str]] = set()
        return [self._value(row, trusted) for row in self.chunks()]

    def _value(self, row: dict[str, Any], trusted: set[Optional[str]]) -> T:
        chunk = f"{self.number}.{row['chunk']}"
        files = {output["name"]: output["file"] for output in row["outputs"] or []}
        if RESULT not in files:
            why = "was not started by spawn" if row["state"] == "finished" else "has no result"
            raise CallError(f"chunk {chunk} {why}. See: zg chunk info {chunk}")

        if row["node"] not in trusted:
            trust.check_worker(self, row["node"])
            trusted.add(row["node"])
        content = self.client.get(files[RESULT])
        value, error = unpickled(bool(content[0]), content[1:])
        if error is not None:
            raise error
        # A program may ignore that it was denied a file.
        if row["state"] != "finished":
            raise CallError(f"chunk {chunk} has {row['state']}. See: zg job logs {chunk}")
        return value


def spawn(
    function: Callable[[Any], T],
    items: Iterable[Any],
    *,
    client: Optional[Client] = None,
    python: Optional[str] = None,
    **flags: Any,
) -> SpawnedJob[T]:
    """Submits a job that calls `function` for each item, and keeps running after this program has
    ended.

    Other options are the same as for `zg submit`, such as `name="sweep"`, `gpus=1` or `retries=2`.
    """
    check_options(flags, allowed={"jobs", "max_fails", "retry_on", "retry_wait"})
    client = client or Client()
    if client.zg() is None:
        raise ValueError(f"spawn needs zg, which {client.why_no_zg()}")

    imports_script = script.is_importable()
    callable_pickles = pickled_callable(function, imports_script)
    calls = [pickled_arguments((item,), {}, imports_script) for item in items]
    if not calls:
        raise ValueError("spawn needs at least one item")

    setup = {
        **shipping.describe_program(imports_script),
        "function": callable_pickles.plain(),
        # Another program may read the results.
        "refers_to_classes": False,
    }
    files = {
        shipping.CODE_NAME: shipping.code(),
        "calls": _packed([setup, *(call.plain() for call in calls)]),
    }
    for pickles in [callable_pickles, *calls]:
        files.update((blob.name, blob.content) for blob in pickles.blobs())

    name = job_name(kind_of(function).name.strip("<>"))
    project = Project(client, python, {"name": name, **flags})
    definition = project.define(array=f"1-{len(calls)}")
    inputs = [f"{client.put(content)}:{DIRECTORY}/{name}" for name, content in files.items()]
    definition["input"] = [*definition.get("input", []), *inputs]
    definition["command"] = shipping.command(literal(project.python), "single")

    submitted = client.submit_definition({**definition, "idempotency_key": str(uuid.uuid4())})
    return SpawnedJob(client, submitted.id, submitted.number)


def job(which: Union[int, str], client: Optional[Client] = None) -> SpawnedJob[Any]:
    """Finds a job of `spawn` by its number, or your newest one with this name."""
    found = (client or Client()).job(which)
    return SpawnedJob(found.client, found.id, found.number)


def _packed(values: list[Any]) -> bytes:
    """See `worker/single.py`."""
    content = io.BytesIO()
    places = [(content.tell(), content.write(pickle.dumps(value, 4))) for value in values]
    for place in reversed(places):
        content.write(PLACE.pack(*place))
    return content.getvalue()
