"""Calls the program `zg`, which knows the cluster of `zg login` or `zg dev`, and stores folders and
environments.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
from typing import Any, Optional

from .error import ZigguratError


def find() -> Optional[str]:
    """The path of `zg`. It may be beside the interpreter of an environment that is not active."""
    return shutil.which("zg") or shutil.which("zg", path=os.path.dirname(sys.executable))


class Zg:
    """Runs `zg` for the account of `token`, or for its own."""

    def __init__(self, path: str, token: Optional[str] = None) -> None:
        self._path, self._token = path, token

    def run(
        self, *arguments: str, folder: Optional[str] = None, unset: tuple[str, ...] = ()
    ) -> Any:
        """Returns the JSON that a command prints. `unset` names variables that it must not see."""
        variables = {name: value for name, value in os.environ.items() if name not in unset}
        if self._token is not None:
            variables["ZG_AS_TOKEN"] = self._token

        command = [self._path, "--json", *arguments]
        ended = subprocess.run(
            command, cwd=folder, env=variables, stdin=subprocess.DEVNULL, capture_output=True
        )
        notes = ended.stderr.decode(errors="replace")
        if ended.returncode == 0:
            return json.loads(ended.stdout)

        try:
            error = json.loads(notes.splitlines()[-1])["error"]
        except (ValueError, LookupError, TypeError):
            error = {
                "code": "zg_failed",
                "message": notes.strip().replace("; to replace it, add --force", "")
                or f"zg ended with exit code {ended.returncode}",
            }

        is_temporary = error["code"] in (
            "no_leader",
            "not_leader",
            "no_storage",
            "not_ready",
            "busy",
            "timed_out",
        )
        raise ZigguratError(
            503 if is_temporary else 400, error["code"], error["message"], error.get("hint") or ""
        )

    def store(self, request: dict[str, Any], **options: Any) -> tuple[dict[str, Any], list[str]]:
        """Stores the local files of a job by the rules of `zg run`.

        Returns the job's definition, and the notes.
        """
        with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
            json.dump(request, file, default=os.fspath)
            file.flush()
            try:
                printed = self.run("submit", "--store-only", "--file", file.name, **options)
            except ZigguratError as error:
                raise ZigguratError(
                    error.status, error.code, str(error).replace(f"{file.name}: ", "")
                ) from None
        return printed["spec"], printed["notes"]
