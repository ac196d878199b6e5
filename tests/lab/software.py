"""Copies of our programs and of this venv, for users who may be unable to read the repository."""

import os
import shutil
import subprocess
import sys
from contextlib import suppress
from importlib import metadata
from pathlib import Path

import pytest

from .capabilities import SYSTEM_PATH, require_packages, require_root

REPOSITORY = Path(__file__).resolve().parents[2]


def copy_file(source, target):
    """Makes a copy that everybody can read. A hard link would change the source's ctime."""
    shutil.copy2(source, target)
    target.chmod(0o755 if source.stat().st_mode & 0o100 else 0o644)


def copy_tree(source, target):
    target.mkdir(exist_ok=True)
    for path in source.iterdir():
        if path.is_symlink():
            (target / path.name).symlink_to(path.readlink())
        elif path.is_dir():
            copy_tree(path, target / path.name)
        else:
            copy_file(path, target / path.name)


def link_file(source, target):
    """Like `copy_file`, but makes a hard link if it can. Never change the target in place."""
    if source.stat().st_mode & 0o004:
        with suppress(OSError):
            return os.link(source.resolve(), target)
    copy_file(source, target)


def copy_programs(programs, target, copy=link_file):
    for path in programs.glob("zg*"):
        if path.is_file() and os.access(path, os.X_OK):
            copy(path, target / path.name)


def require_system_python():
    if sys.base_prefix != "/usr":
        pytest.skip("needs a venv of the system's Python, which machines can see")


def make_venv(venv, *names):
    """Creates a small venv with our Python package and these installed ones, and returns it."""
    if names:
        require_packages(*names)
        require_system_python()

    python = sys.executable if names else shutil.which("python3", path=SYSTEM_PATH)
    subprocess.run([python, "-m", "venv", "--without-pip", venv], check=True)
    (packages,) = venv.glob("lib/*/site-packages")
    copy_tree(REPOSITORY / "python/src", packages)

    for name in ["cloudpickle", *names]:
        for file in metadata.files(name):
            if ".." not in file.parts and file.locate().exists():
                (packages / file).parent.mkdir(parents=True, exist_ok=True)
                copy_file(file.locate(), packages / file)
    return venv


def copy_venv(venv):
    """Copies the venv that runs the tests to `venv`, adds our packages, and returns it."""
    assert sys.prefix != sys.base_prefix, "run the tests in a venv: see tests/README.md"
    require_system_python()
    copy_tree(Path(sys.prefix), venv)

    scripts = [path for path in (venv / "bin").iterdir() if path.is_file()]
    for script in scripts:
        content = script.read_bytes()
        if content.startswith(b"#!"):
            script.write_bytes(content.replace(os.fsencode(sys.prefix), bytes(venv)))

    (packages,) = venv.glob("lib/*/site-packages")
    copy_tree(REPOSITORY / "python/src", packages)
    return venv


def conda_environment(prefix, *packages):
    """Creates an environment with packages of conda-forge, unless it exists, and returns it."""
    if not (prefix / "complete").exists():
        require_root()
        if not shutil.which("micromamba"):
            pytest.skip("needs micromamba")

        create = ["micromamba", "create", "--quiet", "--yes", "--channel", "conda-forge"]
        subprocess.run([*create, "--prefix", prefix, *packages], check=True)
        (prefix / "complete").touch()
    return prefix
