"""Sends the files of jobs to the cluster, and fetches the files that they make.

On a worker, the local file /a/b appears as a/b in the chunk's directory, so that paths with `..` still work.
Large files are inputs of the array, which workers read on demand. Small ones travel together in a zip archive, from which
`runner.py` extracts those of its chunk.
"""

import json
import os
import shutil
import tarfile
import tempfile
import time
import zipfile
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Any, Iterable, Iterator

from ziggurat import Client, Job

# Files of at least this many bytes are sent as separate inputs instead of in the archive.
_LARGE = 1 << 20
# A job may have 10,000 inputs, and each chunk reads the whole index of its archive.
_LARGE_FILES_MAX = 5_000
_SMALL_FILES_MAX = 20_000
# Seconds for which an uploaded file is reused instead of uploaded again. The cluster deletes an unused file after a
# day.
_ADDRESS_SECONDS = 3_600
# The directory of our own files in the directory of a chunk.
_OWN = ".ziggurat"


@dataclass
class Step:
    """A shell command, with the paths that it reads and writes."""

    command: str
    inputs: list[str]
    products: list[str]


def is_sent(path: str) -> bool:
    """True for relative paths, and for absolute ones that a Snakefile may have built from the working directory."""
    return not os.path.isabs(path) or Path(path).is_relative_to(os.getcwd())


class Transfer:
    """The transfers of one run of a workflow. `sources` are the files that all of its jobs get."""

    def __init__(self, client: Client, sources: Iterable[str]) -> None:
        self.client = client
        self.arrays: list[Job] = []
        self.sources = _walk(sources)
        # Maps (path, length, modification time) to the address and time of the upload.
        self.stored: dict[tuple[str, int, int], tuple[str, float]] = {}

    def submit(self, python: str, steps: list[Step], flags: dict[str, Any]) -> Iterator[tuple[Job, int]]:
        """Submits the steps in order, in as few arrays as the limits allow. Yields each array with its length."""
        self.sources = set(filter(os.path.exists, self.sources))
        batch, files = [], set(self.sources)
        large = {path for path in files if _is_large(path)}
        for step in steps:
            own = _walk(step.inputs)
            own_large = {path for path in own if _is_large(path)}
            if batch and (len(large | own_large) > _LARGE_FILES_MAX or len(files) + len(own) + len(batch) > _SMALL_FILES_MAX):
                yield self._submit(python, batch, files, flags), len(batch)
                batch, files = [], set(self.sources)
                large &= files
            batch.append((step, own))
            files |= own
            large |= own_large
        yield self._submit(python, batch, files, flags), len(batch)

    def _submit(self, python: str, batch: list[tuple[Step, set[str]]], files: set[str], flags: dict[str, Any]) -> Job:
        large = sorted(filter(_is_large, files), key=os.path.getsize, reverse=True)[:_LARGE_FILES_MAX]
        inputs = [f"{self._store(path)}:{_remote(path)}" for path in large]
        small = files.difference(large)
        with tempfile.NamedTemporaryFile(dir=".snakemake") as packed:
            with zipfile.ZipFile(packed, "w", strict_timestamps=False) as archive:
                for path in sorted(small):
                    archive.write(path, _remote(path))
                archive.writestr(f"{_OWN}/sources", json.dumps([_remote(path) for path in self.sources & small]))
                for chunk, (step, own) in enumerate(batch):
                    plan = {
                        "command": step.command,
                        "directory": _remote("."),
                        "files": [_remote(path) for path in own & small],
                        "products": [_remote(path) for path in step.products],
                    }
                    archive.writestr(f"{_OWN}/{chunk}", json.dumps(plan))
            packed.flush()
            inputs.append(f"{self.client.put(packed.name, name='')}:{_OWN}/files.zip")
        inputs.append(f"{self._store(str(Path(__file__).with_name('runner.py')))}:{_OWN}/runner.py")
        flags = {**flags, "input": [*flags.get("input", []), *inputs], "array": f"0-{len(batch) - 1}"}
        self.arrays.append(self.client.submit([python, f"{_OWN}/runner.py"], **flags))
        return self.arrays[-1]

    def _store(self, path: str) -> str:
        key = _identity(path)
        if key not in self.stored or time.monotonic() - self.stored[key][1] > _ADDRESS_SECONDS:
            self.stored[key] = self.client.put(path, name=""), time.monotonic()
        return self.stored[key][0]

    def fetch(self, array: Job, row: dict[str, Any], paths: list[str]) -> None:
        """Replaces each of `paths` with the version that the chunk in `row` produced, if there is one."""
        with tempfile.TemporaryDirectory(dir=".snakemake") as folder:
            with tempfile.TemporaryFile(dir=folder) as packed:
                array.download(packed, row["chunk"])
                packed.seek(0)
                _extract(packed, {_remote(path) for path in paths}, Path(folder))
            # Replace them in dependency order, so that Snakemake finds each file newer than its inputs.
            for path in paths:
                if os.path.lexists(new := Path(folder, _remote(path))):
                    _replace(Path(path), new)
        for output in row["outputs"] or []:
            path = "/" + output["name"]
            is_fetched = any(PurePosixPath(output["name"]).is_relative_to(_remote(known)) for known in paths)
            if output["length"] >= _LARGE and output["file"] and is_fetched and os.path.isfile(path):
                self.stored[_identity(path)] = output["file"], time.monotonic()


def _remote(path: str) -> str:
    """The path of a file below the directory of a chunk."""
    return os.path.abspath(path).lstrip("/")


def _is_large(path: str) -> bool:
    # Executables go into the archive, because a separate input would lose its execute permission.
    return os.path.isfile(path) and os.path.getsize(path) >= _LARGE and not os.access(path, os.X_OK)


def _identity(path: str) -> tuple[str, int, int]:
    status = os.stat(path)
    return os.path.abspath(path), status.st_size, status.st_mtime_ns


def _walk(paths: Iterable[str]) -> set[str]:
    """The absolute paths of these files, and of these directories with all that they contain. Links are followed."""
    found = set()
    for path in map(os.path.abspath, paths):
        found.add(path)
        for directory, directories, files in os.walk(path, followlinks=True):
            found.update(filter(os.path.exists, (os.path.join(directory, name) for name in directories + files)))
    return found


def _extract(packed: Any, wanted: set[str], folder: Path) -> None:
    """Extracts the wanted files and directories of a tar archive."""
    links = []
    with tarfile.open(fileobj=packed) as archive:
        for member in archive:
            name = PurePosixPath(member.name)
            if ".." in name.parts or wanted.isdisjoint(map(str, [name, *name.parents])):
                continue
            path = folder / name
            (path if member.isdir() else path.parent).mkdir(parents=True, exist_ok=True)
            if member.issym():
                links.append((path, member.linkname))
            elif member.isfile():
                with open(path, "wb") as file:
                    shutil.copyfileobj(archive.extractfile(member), file)
                path.chmod(member.mode & 0o777)
    # Links come last, so that no file is written through one.
    for path, target in links:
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
