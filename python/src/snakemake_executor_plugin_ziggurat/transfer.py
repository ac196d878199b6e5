"""Submits the jobs of a workflow with their files, and fetches the files that they make.

`zg` uploads the project directory and the environment, as for `ziggurat.Executor`. The command that
it sees names the sources and the inputs, so these are uploaded even if they are ignored or the
project is too large.
"""

import json
import os
import shutil
import tarfile
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Any, Iterable, Iterator, Optional

from ziggurat import Client, Job, ZigguratError
from ziggurat.project import Project, literal

# An output with at least this many bytes is not uploaded again when a later job reads it.
_LARGE = 1 << 20
# A job may have 10,000 inputs, and its command 1 MiB.
_REUSED_MAX = 5_000
_NAMES_SIZE_MAX = 400_000
# Seconds for which a fetched output is assumed to be on the cluster.
_REUSE_SECONDS = 3_600
# Snakemake deletes and renames files while `zg` reads the project directory.
_TRIES = 3
# Caches go into TMPDIR, because the home directory may be read-only. Snakemake makes relative
# symlinks from its shadow directories, and these break if TMPDIR contains a symlink.
_SCRIPT = """\
export TMPDIR=$(realpath "$TMPDIR"); export XDG_CACHE_HOME=$TMPDIR PATH=$(dirname "$0"):$PATH
(eval "$ZG_PARAM_command"); code=$?
for path in .snakemake/*; do [ "$path" = .snakemake/conda ] || rm -rf "$path"; done; exit $code"""


@dataclass
class Step:
    """A shell command, with the paths that it reads."""

    command: str
    inputs: list[str]


def is_sent(path: str) -> bool:
    """True for relative paths, and for absolute ones that a Snakefile may have built from the
    working directory.
    """
    return not os.path.isabs(path) or _is_inside(path)


class Transfer:
    """The transfers of one run of a workflow. `sources` are the files that all of its jobs get."""

    def __init__(
        self, client: Client, python: Optional[str], options: dict[str, Any], sources: Iterable[str]
    ) -> None:
        self.client, self.project = client, Project(client, python, options)
        self.arrays: list[Job] = []
        self.sources = {os.path.abspath(path) for path in sources}
        # The version, address and time of each large output that was fetched, by its relative path.
        self.fetched: dict[str, tuple[tuple[int, int], str, float]] = {}
        # Held while the project directory is read or written.
        self.lock = threading.Lock()

    def submit(self, steps: list[Step], flags: dict[str, Any]) -> Iterator[tuple[Job, int]]:
        """Submits the steps in order, in as few arrays as the limits allow.

        Yields each array with its length.
        """
        batch, size = [], 0
        for step in steps:
            own = sum(len(path) + 3 for path in step.inputs)
            if batch and size + own > _NAMES_SIZE_MAX:
                yield self._submit(batch, flags), len(batch)
                batch, size = [], 0
            batch.append(step)
            size += own
        yield self._submit(batch, flags), len(batch)

    def _submit(self, steps: list[Step], flags: dict[str, Any]) -> Job:
        for tries_left in reversed(range(_TRIES)):
            try:
                with self.lock:
                    definition = self._define(steps, flags)
                break
            except ZigguratError:
                if tries_left == 0:
                    raise
        command = ["bash", "-c", _SCRIPT, literal(self.project.python)]
        request = {**definition, "command": command, "idempotency_key": os.urandom(16).hex()}

        # Ctrl-C interrupts only the main thread, and the block then waits for the other one. So an
        # accepted array is listed before Snakemake cancels them all.
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(self._add_array, request).result()

    def _add_array(self, request: dict[str, Any]) -> Job:
        array = self.client.submit_definition(request)
        self.arrays.append(array)
        return array

    def _define(self, steps: list[Step], flags: dict[str, Any]) -> dict[str, Any]:
        paths = self.sources.union(os.path.abspath(path) for step in steps for path in step.inputs)
        names = sorted(f"./{os.path.relpath(path)}" for path in paths if _is_inside(path))

        # A file outside the project directory gets its own path only as the input of a single
        # chunk, so each needs a column.
        shared = {
            path
            for path in self.sources
            if not _is_inside(path) and not path.startswith(self.project.libraries())
        }
        shared = set(filter(os.path.exists, shared))
        outside = [
            sorted(
                shared.union(os.path.abspath(path) for path in step.inputs if not _is_inside(path))
            )
            for step in steps
        ]

        longest = max(outside, key=len)
        columns = [f"input{position}" for position in range(len(longest))]
        with tempfile.NamedTemporaryFile("w", suffix=".jsonl") as table:
            for step, own in zip(steps, outside):
                print(
                    json.dumps(
                        {"command": step.command, **dict(zip(columns, own + longest[len(own) :]))}
                    ),
                    file=table,
                )
            table.flush()
            inputs = [*(f"{{{column}}}" for column in columns), *self._reused(names)]
            known = "|".join(["command", *columns])
            env = {name: literal(value, known) for name, value in flags["env"].items()}
            flags = {**flags, "env": env}
            return self.project.define(names, **flags, each_row=table.name, input=inputs)

    def _reused(self, names: list[str]) -> list[str]:
        """The inputs for the fetched outputs that have not changed.

        The ones that the array reads come first.
        """

        def is_current(path: str) -> bool:
            version, _, fetched_at = self.fetched[path]
            return (
                os.path.isfile(path)
                and _version(path) == version
                and time.monotonic() - fetched_at < _REUSE_SECONDS
            )

        self.fetched = {path: known for path, known in self.fetched.items() if is_current(path)}
        needed = {name[2:] for name in names}
        paths = sorted(self.fetched, key=lambda path: path not in needed)[:_REUSED_MAX]
        return [f"{self.fetched[path][1]}:{path}" for path in paths]

    def fetch(self, array: Job, row: dict[str, Any], paths: list[str]) -> None:
        """Replaces each of `paths` with the version that the chunk in `row` produced, if there is
        one.
        """
        paths = [os.path.relpath(path) for path in paths if _is_inside(path)]
        with self.lock, tempfile.TemporaryDirectory(dir=".snakemake") as directory:
            with tempfile.TemporaryFile(dir=directory) as packed:
                array.download(packed, row["chunk"])
                packed.seek(0)
                _extract(packed, set(paths), Path(directory))
            # Replace them in dependency order, so that Snakemake finds each file newer than its
            # inputs.
            for path in paths:
                if os.path.lexists(new := Path(directory, path)):
                    _replace(Path(path), new)
            for output in row["outputs"] or []:
                path = output["name"]
                # A stored file would lose its execute permission.
                is_plain = (
                    path in paths and os.path.isfile(path) and not os.stat(path).st_mode & 0o111
                )
                if is_plain and output["length"] >= _LARGE and output["file"]:
                    self.fetched[path] = _version(path), output["file"], time.monotonic()


def _is_inside(path: str) -> bool:
    return Path(os.path.abspath(path)).is_relative_to(os.getcwd())


def _version(path: str) -> tuple[int, int]:
    status = os.stat(path)
    return status.st_size, status.st_mtime_ns


def _extract(packed: Any, wanted: set[str], directory: Path) -> None:
    """Extracts the wanted files and directories of a tar archive."""
    symlinks = []
    with tarfile.open(fileobj=packed) as archive:
        for member in archive:
            name = PurePosixPath(member.name)
            if ".." in name.parts or wanted.isdisjoint(map(str, [name, *name.parents])):
                continue
            path = directory / name
            (path if member.isdir() else path.parent).mkdir(parents=True, exist_ok=True)
            if member.issym():
                symlinks.append((path, member.linkname))
            elif member.isfile():
                with open(path, "wb") as file:
                    shutil.copyfileobj(archive.extractfile(member), file)
                path.chmod(member.mode & 0o777)
    # Symlinks come last, so that no file is written through one.
    for path, target in symlinks:
        path.symlink_to(target)


def _replace(path: Path, new: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    path.unlink(missing_ok=True)
    path.parent.mkdir(parents=True, exist_ok=True)
    shutil.move(new, path)
    # Snakemake takes the time of a directory from this file.
    for touched in filter(os.path.lexists, [path, path / ".snakemake_timestamp"]):
        os.utime(touched, follow_symlinks=False)
