"""The files of a wave, which is one array job with a chunk for each batch.

`runner.py` reads them, and has their format.
"""

from __future__ import annotations

import functools
import hashlib
import importlib.util
import io
import marshal
import os
import pickle
import sys
import time
import zipfile
from pathlib import Path
from typing import Any, Iterator, NamedTuple, Optional

import cloudpickle

from . import script
from .batch import Batch
from .call import Blob, Pickled
from .client import Client
from .project import search_path
from .runner import DIRECTORY, PLACE

# Seconds for which a stored file is used again. The cluster deletes an unused one after a day.
_REUSE_SECONDS = 6 * 3_600
# The address and time of each upload of this process, by cluster and content.
_stored: dict[tuple[Any, str], tuple[str, float]] = {}

# The arguments of Python that start `runner.py`.
ARGUMENTS = [
    "-c",
    f"import os,sys; sys.path.insert(0,os.environ['ZG_INPUT_DIR']+'/{DIRECTORY}/code'); "
    "import zg_runner as r; r.main()",
]


class ProcessSettings(NamedTuple):
    """What all processes of an executor have in common."""

    imports_script: bool
    # The function and its arguments.
    initializer: Optional[Pickled]
    # Seconds that a call may take.
    time_limit: Optional[float]


def store(client: Client, batches: list[Batch], start: ProcessSettings) -> list[str]:
    """Stores the files that are not stored yet. Returns them as inputs of a job."""
    content, inputs = io.BytesIO(), {"code": _put(client, _code())}

    def append(value: Any) -> tuple[int, int]:
        offset = content.tell()
        return offset, content.write(pickle.dumps(value, 4))

    def name(blob: Blob) -> str:
        address = _put(client, blob)
        inputs[address] = address
        return address

    def plain(value: Pickled) -> tuple:
        return [name(part) if isinstance(part, Blob) else part for part in value.parts], [
            *map(name, value.buffers)
        ]

    setup = append(
        {
            **_setup(),
            **start._asdict(),
            "initializer": start.initializer and plain(start.initializer),
        }
    )
    functions: dict[Pickled, tuple[int, int]] = {}
    places = []
    for batch in batches:
        for call in batch.calls:
            if call.function not in functions:
                functions[call.function] = append(plain(call.function))
        calls = [(functions[call.function], plain(call.arguments)) for call in batch.calls]
        places.append(append((batch.budget, calls)))
    for place in reversed([setup, *places]):
        content.write(PLACE.pack(*place))
    inputs["calls"] = client.put(content.getvalue())
    return [f"{address}:{DIRECTORY}/{name}" for name, address in inputs.items()]


def records(content: bytes) -> Iterator[tuple]:
    """Reads the results of a chunk.

    The last record is incomplete if the chunk was killed while it wrote it.
    """
    file = io.BytesIO(content)
    try:
        while True:
            yield pickle.load(file)
    except (EOFError, pickle.UnpicklingError):
        pass


def _setup() -> dict[str, Any]:
    """What a process needs to resemble this one."""
    library = os.path.dirname(os.__file__)
    first = {
        os.path.abspath(path)
        for path in sys.path[: sys.path.index(library) if library in sys.path else None]
    }
    return {
        "version": tuple(sys.version_info[:2]),
        "folder": os.getcwd(),
        "path": [(path, path in first) for path in search_path()],
        **script.describe(),
    }


def _put(client: Client, blob: Blob) -> str:
    blob.digest = blob.digest or hashlib.sha256(blob.content).hexdigest()
    key, now = (client.identity, blob.digest), time.monotonic()
    if key not in _stored or now - _stored[key][1] > _REUSE_SECONDS:
        _stored[key] = client.put(blob.content), now
    return _stored[key][0]


@functools.lru_cache(maxsize=None)
def _code() -> Blob:
    """The runner and cloudpickle as a zip archive, because workers may lack cloudpickle or have
    another version.
    """
    sources = {
        f"cloudpickle/{path.name}": path
        for path in sorted(Path(cloudpickle.__file__).parent.glob("*.py"))
    }
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w") as archive:
        for name, path in {
            **sources,
            "zg_runner.py": Path(__file__).with_name("runner.py"),
        }.items():
            source = path.read_bytes()
            archive.writestr(zipfile.ZipInfo(name), source)
            # Each process would compile the sources again. This is the format of PEP 552, with an
            # unchecked hash.
            header = (
                importlib.util.MAGIC_NUMBER
                + (1).to_bytes(4, "little")
                + importlib.util.source_hash(source)
            )
            archive.writestr(
                zipfile.ZipInfo(name + "c"),
                header + marshal.dumps(compile(source, name, "exec", dont_inherit=True)),
            )
    return Blob(content.getvalue())
