"""The inputs that a job needs to run calls: our code, and the description of this program."""

from __future__ import annotations

import functools
import importlib.util
import io
import marshal
import os
import sys
import zipfile
from pathlib import Path
from typing import Any

import cloudpickle

from . import script, worker
from .project import search_path
from .worker.frames import BLOB_NAME_SIZE, DIRECTORY

# The name of the input with our code.
CODE_NAME = "code".ljust(BLOB_NAME_SIZE, "_")


def command(python: str, module: str) -> list[str]:
    """The command that runs a module of `worker/`."""
    code = (
        f"import os,sys; sys.path.insert(0,os.environ['ZG_INPUT_DIR']+'/{DIRECTORY}/{CODE_NAME}'); "
        f"from zg_worker.{module} import main; main()"
    )
    return [python, "-c", code]


def describe_program(imports_script: bool) -> dict[str, Any]:
    """The data that a worker process needs to resemble this one. See `worker/program.py`."""
    library = os.path.dirname(os.__file__)
    first = {
        os.path.abspath(path)
        for path in sys.path[: sys.path.index(library) if library in sys.path else None]
    }
    return {
        "version": tuple(sys.version_info[:2]),
        "project_dir": os.getcwd(),
        "umask": _umask(),
        "path": [(path, path in first) for path in search_path()],
        "imports_script": imports_script,
        **script.describe(),
    }


def _umask() -> int:
    # `os.umask` would change it for a moment, for all threads.
    with open("/proc/self/status") as status:
        return next(int(line.split()[1], 8) for line in status if line.startswith("Umask:"))


@functools.lru_cache(maxsize=None)
def code() -> bytes:
    """`worker/` and cloudpickle as a zip archive. Workers may lack cloudpickle, or have another
    version.
    """
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w") as archive:
        for package, module in [("cloudpickle", cloudpickle), ("zg_worker", worker)]:
            for path in sorted(Path(str(module.__file__)).parent.glob("*.py")):
                name, source = f"{package}/{path.name}", path.read_bytes()
                archive.writestr(zipfile.ZipInfo(name), source)
                archive.writestr(zipfile.ZipInfo(name + "c"), _compiled(name, source))
    return content.getvalue()


def _compiled(name: str, source: bytes) -> bytes:
    """Precompiles a module, so that workers need not. This is the format of PEP 552, with an
    unchecked hash.
    """
    flags = (1).to_bytes(4, "little")
    header = importlib.util.MAGIC_NUMBER + flags + importlib.util.source_hash(source)
    return header + marshal.dumps(compile(source, name, "exec", dont_inherit=True))
