"""Copies of our programs and of this venv, for users who may be unable to read the repository."""

import os
import shutil
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from venv import EnvBuilder

import cloudpickle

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


def make_venv(venv):
    """Creates a small venv with only our Python package, and returns it."""
    EnvBuilder(symlinks=True).create(venv)
    (packages,) = venv.glob("lib/*/site-packages")
    copy_tree(REPOSITORY / "python/src", packages)
    copy_tree(Path(cloudpickle.__file__).parent, packages / "cloudpickle")
    return venv


def copy_venv(venv):
    """Copies the venv that runs the tests to `venv`, adds our packages, and returns it."""
    assert sys.prefix != sys.base_prefix, "run the tests in a venv: see tests/README.md"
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
        create = ["micromamba", "create", "--quiet", "--yes", "--channel", "conda-forge"]
        subprocess.run([*create, "--prefix", prefix, *packages], check=True)
        (prefix / "complete").touch()
    return prefix
