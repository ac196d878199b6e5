"""Calls in an ordinary job, which outlives this program: one chunk for each."""

from __future__ import annotations

import io
import json
import pickle
import tempfile
import uuid
from typing import Any, Callable, Generic, Iterable, Optional, TypeVar, Union

from . import script, shipping, trust
from .call import kind_of, pickled_arguments, pickled_callable, unpickled
from .client import Client, Job
from .error import CallError
from .executor import check_options
from .project import Project, job_name, literal
from .worker.frames import DIRECTORY
from .worker.single import NUMBER_VARIABLE, PLACE, RESULT, short_text

T = TypeVar("T")


class SpawnedJob(Job, Generic[T]):
    """A job of `spawn`. It also has the other methods of `Job`."""

    def results(  # type: ignore[override]
        self, timeout: Optional[float] = None, return_exceptions: bool = False
    ) -> list[T]:
        """Waits until the job has ended, and returns the values of its calls in order.

        Raises the exception of the first call that has failed. With `return_exceptions`, each
        exception takes the place of its value instead. `zg get` fetches the files of the calls.
        """
        trust.check_owner(self)
        self.wait(timeout)
        trusted: set[Optional[str]] = set()

        values = []
        for row in self.chunks():
            value, error = self._outcome(row, trusted)
            if error is not None and not return_exceptions:
                raise error
            values.append(value if error is None else error)
        return values

    def _outcome(
        self, row: dict[str, Any], trusted: set[Optional[str]]
    ) -> tuple[Any, Optional[BaseException]]:
        chunk = f"{self.number}.{row['chunk']}"
        files = {output["name"]: output["file"] for output in row["outputs"] or []}
        if RESULT not in files:
            why = "was not started by spawn" if row["state"] == "finished" else "has no result"
            return None, CallError(f"chunk {chunk} {why}. See: zg chunk info {chunk}")

        if row["node"] not in trusted:
            trust.check_worker(self, row["node"])
            trusted.add(row["node"])
        content = self.client.get(files[RESULT])
        value, error = unpickled(bool(content[0]), content[1:])
        # A program may ignore that it was denied a file.
        if error is None and row["state"] != "finished":
            error = CallError(f"chunk {chunk} has {row['state']}. See: zg job logs {chunk}")
        return value, error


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

    Its table has the columns `item` and `value`. Other options are the same as for `zg submit`,
    such as `name="sweep"`, `gpus=1` or `retries=2`, except for `resume` and `cache`.
    """
    check_options(flags, allowed={"jobs", "max_fails", "retry_on", "retry_wait"})
    client = client or Client()
    if client.zg() is None:
        raise ValueError(f"spawn needs zg, which {client.why_no_zg()}")

    imports_script = script.is_importable()
    callable_pickles = pickled_callable(function, imports_script)
    items = list(items)
    calls = [pickled_arguments((item,), {}, imports_script) for item in items]
    if not calls:
        raise ValueError("spawn needs at least one item")

    setup = {
        **shipping.describe_program(imports_script),
        "function": callable_pickles.plain(),
        # Another program may read the results.
        "refers_to_classes": False,
        "count": len(calls),
    }
    files = {
        shipping.CODE_NAME: shipping.code(),
        "calls": _packed([setup, *(call.plain() for call in calls)]),
    }
    for pickles in [callable_pickles, *calls]:
        files.update((blob.name, blob.content) for blob in pickles.blobs())

    name = job_name(kind_of(function).name.strip("<>"))
    project = Project(client, python, {"name": name, **flags})
    with tempfile.NamedTemporaryFile("w", suffix=".jsonl") as rows:
        rows.writelines(json.dumps({"item": short_text(item)}) + "\n" for item in items)
        rows.flush()
        definition = project.define(each_row=rows.name, result_names="numbers")
    definition["env"][NUMBER_VARIABLE] = "{#}"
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
