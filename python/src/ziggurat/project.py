"""The workspace of this program, as `zg` stores it.

This file decides nothing about files. It names the running interpreter and its search path, and
`zg` applies the rules of `zg submit`.
"""

from __future__ import annotations

import os
import re
import sys
from typing import Any, Iterable, Optional

from .client import Client


class Project:
    """Defines the jobs that run Python for this program.

    `python` is the interpreter on the workers; `None` sends the running one. `flags` are options of
    `zg submit`.
    """

    def __init__(self, client: Client, python: Optional[str], flags: dict[str, Any]) -> None:
        self.client, self.flags, self.directory = client, flags, os.getcwd()
        self.sends_python = python is None and "image" not in flags
        self.python = python or (sys.executable if self.sends_python else "python3")
        # The environment variables that `zg` must not see.
        self.unset = () if self.sends_python else ("VIRTUAL_ENV", "CONDA_PREFIX", "PYTHONHOME")

    def libraries(self) -> tuple[str, ...]:
        """The path prefixes outside the project directory from which this program imports."""
        return tuple(path.rstrip("/") + "/" for path in [*search_path(), sys.prefix])

    def request(self, names: Iterable[str] = (), **more: Any) -> dict[str, Any]:
        """The request from which `zg` builds a workspace, with the files that `names` lists.

        `more` are further options. Its command and `variables` are replaced afterwards.
        """
        # zg sends the directories of this variable. The workers get them from `sys.path` instead.
        own = {"PYTHONPATH": literal(os.pathsep.join(search_path())), **self._own_variables(more)}
        return {
            **self.flags,
            **more,
            "input": [*listed(self.flags.get("input")), *more.get("input", [])],
            "env": own,
            "command": [*map(literal, [self.python if self.sends_python else "true", *names])],
        }

    def variables(self, **more: Any) -> dict[str, Optional[str]]:
        """The environment variables that override the job's request. `None` removes one."""
        replaced: dict[str, Optional[str]] = {} if self.sends_python else {"PATH": None}
        replaced["PYTHONPATH"] = None if "image" in self.flags else os.environ.get("PYTHONPATH")
        own = self._own_variables(more)
        return {name: value for name, value in replaced.items() if name not in own}

    def _own_variables(self, more: dict[str, Any]) -> dict[str, Optional[str]]:
        return {**variables(more.get("env")), **variables(self.flags.get("env"))}

    def define(self, names: Iterable[str] = (), **more: Any) -> dict[str, Any]:
        """Stores a workspace, and returns the definition of a job without a command."""
        request = self.request(names, **more)
        definition = self.client.define(request, directory=self.directory, unset=self.unset)
        del definition["command"]

        inherited = self.variables(**more)
        replaced = {name: value and literal(value) for name, value in inherited.items()}
        sent = {**definition.get("env", {}), **replaced}
        definition["env"] = {name: value for name, value in sent.items() if value is not None}
        return definition


def literal(text: str, columns: str = "") -> str:
    """Escapes the placeholders in a text. `columns` is a regular expression for the job's columns.

    See `crates/job/src/template/placeholder.rs`.
    """
    names = r"(?:#:|zg\.)[-\w#.:]*|#"
    if columns:
        names += rf"|(?:{columns})(?:\.(?:name|stem|dir))?"
    return re.sub(rf"(?<!\$)(?<!\$\{{)\{{(?:{names})\}}", r"{\g<0>}", text, flags=re.ASCII)


def job_name(identifier: str) -> str:
    """The name of a job for a function or a rule. `zg` refuses those that select other jobs."""
    return f"{identifier}_" if identifier in ("all", "last") else identifier[:60]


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
    """The directories of `sys.path` that do not belong to the interpreter, such as the script's."""
    paths = dict.fromkeys(os.path.abspath(path) for path in sys.path if isinstance(path, str))
    return [path for path in paths if os.path.exists(path) and not _is_installed(path)]


def _is_installed(path: str) -> bool:
    # A venv may have been made in the project directory itself, so only its libraries count.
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
