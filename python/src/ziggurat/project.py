"""The folder and the environment of this program, as `zg` stores them.

This file decides nothing about files. It describes the running program to `zg` as a command, and
`zg` applies the rules of `zg run`.
"""

from __future__ import annotations

import os
import sys
import time
from typing import Any, Iterable, Optional

from .client import Client

# The cluster deletes unused files after a day, so a definition is renewed after this many seconds.
_AGE_MAX = 3_600
# A project with more entries is not compared with its earlier state, but stored again.
_COMPARED_MAX = 5_000
_SYSTEM = ("/usr", "/bin", "/lib", "/lib64")


class Project:
    """Defines the jobs that run Python for this program.

    `python` is the interpreter on the workers; `None` sends the running one. `flags` are options of
    `zg submit`.
    """

    def __init__(self, client: Client, python: Optional[str], flags: dict[str, Any]) -> None:
        self.client, self.flags, self.folder = client, flags, os.getcwd()
        self.sends_python = python is None and "image" not in flags
        self.python = python or (sys.executable if self.sends_python else "python3")
        self._definition: dict[str, Any] = {}
        self._state: Optional[tuple] = None
        self.defined_at = 0.0

    def current(self, may_have_changed: bool) -> dict[str, Any]:
        """Returns the definition of a job without a command.

        Stores the project again if it has changed.
        """
        is_fresh = bool(self._definition) and time.monotonic() - self.defined_at < _AGE_MAX
        if is_fresh and not may_have_changed:
            return self._definition
        folder, now = os.getcwd(), time.monotonic()
        names, inputs = (
            _own_files(folder),
            [path for path in listed(self.flags.get("input")) if os.path.exists(path)],
        )
        state = _state_of([folder, *search_path(), *inputs], names)
        if not is_fresh or state is None or state != self._state:
            self.folder = folder
            self._definition, self._state, self.defined_at = self.define(names), state, now
        return self._definition

    def libraries(self) -> tuple[str, ...]:
        """The beginnings of the paths outside the folder from which this program imports."""
        return tuple(path.rstrip("/") + "/" for path in [*search_path(), sys.prefix])

    def define(self, names: Iterable[str], **more: Any) -> dict[str, Any]:
        """Stores the project with the files that `names` lists, and returns the definition of a job
        without a command.
        """
        request = {
            **self.flags,
            **more,
            "input": [*listed(self.flags.get("input")), *more.get("input", [])],
        }
        own = {**variables(more.get("env")), **variables(self.flags.get("env"))}
        if self.client.zg() is None:
            return self.client.define({**request, "env": own})

        # zg sends the directories of this variable. The workers get them from `sys.path` instead.
        request["env"] = {"PYTHONPATH": os.pathsep.join(search_path()), **own}
        request["command"] = [self.python if self.sends_python else "true", self.folder, *names]

        # zg finds a venv or a conda environment by itself, but not a Python that pyenv or uv has
        # installed.
        is_plain = sys.prefix == sys.base_prefix and not os.path.isdir(
            os.path.join(sys.prefix, "conda-meta")
        )
        if (
            self.sends_python
            and is_plain
            and not _is_below(sys.prefix, _SYSTEM)
            and "cwd" not in request
        ):
            request["software"] = [*listed(request.get("software")), sys.prefix]

        unset = () if self.sends_python else ("VIRTUAL_ENV", "CONDA_PREFIX", "PYTHONHOME")
        definition = self.client.define(request, folder=self.folder, unset=unset)
        del definition["command"]

        sent = definition.setdefault("env", {})
        for name in {"PYTHONPATH", *(() if self.sends_python else ["PATH"])}.difference(own):
            sent.pop(name, None)
        if "PYTHONPATH" in os.environ and "image" not in request:
            sent.setdefault("PYTHONPATH", os.environ["PYTHONPATH"])
        return definition


def listed(value: Any) -> list[str]:
    """The values of an option that takes one or several."""
    values = [] if value is None else [value] if isinstance(value, (str, os.PathLike)) else value
    return [os.fspath(item) for item in values]


def variables(value: Any) -> dict[str, Optional[str]]:
    """The option `env` as a dictionary. `None` stands for the value that a variable has here."""
    if isinstance(value, dict):
        return dict(value)
    return {
        name: text if sign else None
        for name, sign, text in (word.partition("=") for word in listed(value))
    }


def search_path() -> list[str]:
    """The directories of `sys.path` that do not belong to the interpreter, such as that of the
    script.
    """
    paths = dict.fromkeys(os.path.abspath(path) for path in sys.path if isinstance(path, str))
    return [path for path in paths if os.path.exists(path) and not _is_installed(path)]


def _is_installed(path: str) -> bool:
    # A venv may have been made in the folder of the project itself, so only its libraries count.
    prefixes = {sys.prefix, sys.base_prefix, sys.exec_prefix}
    return _is_below(
        path,
        [
            os.path.join(prefix, name)
            for prefix in prefixes
            for name in ("lib", "lib64", "local/lib")
        ],
    )


def _is_below(path: str, directories: Iterable[str]) -> bool:
    return any((path + "/").startswith(directory.rstrip("/") + "/") for directory in directories)


def _own_files(folder: str) -> list[str]:
    """The script, its arguments, and the modules of the folder that it has imported."""
    # Some modules import others when they are asked for an attribute.
    files = (
        getattr(module, "__dict__", {}).get("__file__") for module in list(sys.modules.values())
    )
    start = folder.rstrip("/") + "/"
    inside = {file for file in files if isinstance(file, str) and file.startswith(start)}
    names = sorted(f"./{file[len(start) :]}" for file in inside if not _is_installed(file))
    script = getattr(sys.modules["__main__"], "__file__", "")
    is_own = os.path.isfile(script) and not _is_installed(os.path.abspath(script))
    return [".", *names, *(sys.argv[1:] if is_own else [])]


def _state_of(paths: list[str], names: list[str]) -> Optional[tuple]:
    """A value that changes if a file below these paths does, or a package is installed.

    `None` if there are too many.
    """
    found = {
        path: _stamp(path) for path in sys.path if isinstance(path, str) and _is_installed(path)
    }
    unseen = list(paths)
    while unseen:
        path = unseen.pop()
        if path in found:
            continue
        found[path] = _stamp(path) if not os.path.isdir(path) else None
        try:
            entries = set(os.listdir(path))
        except OSError:
            continue
        if path in paths or entries.isdisjoint(["pyvenv.cfg", "conda-meta"]):
            unseen += [os.path.join(path, name) for name in entries - {".git", "__pycache__"}]
        if len(found) + len(unseen) > _COMPARED_MAX:
            return None
    return found, names, paths


def _stamp(path: str) -> Optional[tuple[int, int, int]]:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_ctime_ns
