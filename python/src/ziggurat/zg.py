"""Calls the program `zg`, which knows the user's cluster, and stores project directories and
environments.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
from typing import Any, BinaryIO, Optional

from .error import ZigguratError

# The codes of errors after which a command may succeed if it is repeated.
_TEMPORARY = ("no_leader", "not_leader", "no_storage", "not_ready", "busy", "timed_out")


def find() -> Optional[str]:
    """The path of `zg`. It may be beside the interpreter of an environment that is not active."""
    return shutil.which("zg") or shutil.which("zg", path=os.path.dirname(sys.executable))


class Zg:
    """Runs `zg` for the account of `token`, or for its own.

    `cluster` is the directory of its cluster; the default is the one that `zg` chooses.
    """

    def __init__(
        self, path: str, token: Optional[str] = None, cluster: Optional[str] = None
    ) -> None:
        self._token = token
        self._command = [path, "--json", *(["--cluster", cluster] if cluster else [])]

    def run(
        self, *arguments: str, directory: Optional[str] = None, unset: tuple[str, ...] = ()
    ) -> Any:
        """Returns the JSON that a command prints. `unset` names environment variables that it must
        not see.
        """
        ended = subprocess.run(
            [*self._command, *arguments],
            cwd=directory,
            env=self._variables(unset),
            stdin=subprocess.DEVNULL,
            capture_output=True,
        )
        if ended.returncode != 0:
            raise error_of(ended.stderr, ended.returncode)
        return json.loads(ended.stdout)

    def start(self, *arguments: str, errors: BinaryIO) -> subprocess.Popen:
        """Starts a command, with pipes as its standard input and output."""
        return subprocess.Popen(
            [*self._command, *arguments],
            env=self._variables(),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=errors,
        )

    def start_detached(
        self, *arguments: str, socket: Any, errors: BinaryIO, unset: tuple[str, ...]
    ) -> subprocess.Popen:
        """Starts a command with a socket as its input. No signal of a terminal reaches it."""
        return subprocess.Popen(
            [*self._command, *arguments],
            env=self._variables(unset),
            stdin=socket,
            stdout=subprocess.DEVNULL,
            stderr=errors,
            start_new_session=True,
        )

    def _variables(self, unset: tuple[str, ...] = ()) -> dict[str, str]:
        variables = {name: value for name, value in os.environ.items() if name not in unset}
        if self._token is not None:
            variables["ZG_AS_TOKEN"] = self._token
        return variables

    def store(self, request: dict[str, Any], **options: Any) -> tuple[dict[str, Any], list[str]]:
        """Stores the local files of a job by the rules of `zg run`.

        Returns the job's definition, and the notes.
        """
        printed = self.submit(request, "--store-only", **options)
        return printed["spec"], printed["notes"]

    def submit(self, request: dict[str, Any], *arguments: str, **options: Any) -> Any:
        """Runs `zg submit` for a request, and returns the JSON that it prints."""
        with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
            json.dump(request, file, default=os.fspath)
            file.flush()
            try:
                return self.run("submit", *arguments, "--file", file.name, **options)
            except ZigguratError as error:
                raise ZigguratError(
                    error.status, error.code, str(error).replace(f"{file.name}: ", "")
                ) from None


def error_of(stderr: bytes, exit_code: int) -> ZigguratError:
    """The error of a command that has failed."""
    notes = stderr.decode(errors="replace")
    try:
        error = json.loads(notes.splitlines()[-1])["error"]
    except (ValueError, LookupError, TypeError):
        message = notes.strip()
        error = {"code": "zg_failed", "message": message or f"zg ended with exit code {exit_code}"}

    status = 503 if error["code"] in _TEMPORARY else 400
    return ZigguratError(status, error["code"], error["message"], error.get("hint") or "")
