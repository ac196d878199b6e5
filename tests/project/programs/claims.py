"""Two calls create the same path at the same time. If that is a lock, only one may get it."""

import contextlib
import errno
import io
import os
import subprocess
import tarfile
import tempfile
import time
from pathlib import Path

import pytest
from ziggurat import CallError, Executor


def shell(script):
    if subprocess.run(script, shell=True).returncode:
        raise OSError


def fill(path):
    Path(path, os.urandom(8).hex()).write_text("mine")


def with_owner(path):
    try:
        os.mkdir(path)
    except Exception:
        raise OSError from None
    fill(path)


def work_if_first(path):
    with contextlib.suppress(FileExistsError):
        os.mkdir(path)
        return fill(path)
    raise OSError


def unless_forced(path, is_forced=False):
    try:
        os.mkdir(path)
    except FileExistsError:
        if not is_forced:
            raise
    fill(path)


def ignore_another_error(path):
    with contextlib.suppress(PermissionError):
        os.mkdir(path)
    fill(path)


def publish(path):
    draft = tempfile.mkdtemp(dir=".")
    fill(draft)
    os.rename(draft, path)


def if_missing(path):
    if not os.path.exists(path):
        os.makedirs(path)
    fill(path)


def ignore_errors(path):
    try:
        os.mkdir(path)
    except FileExistsError:
        pass

    try:
        os.makedirs(f"{path}/a")
    except OSError as error:
        if error.errno != errno.EEXIST:
            raise

    with contextlib.suppress(FileExistsError):
        Path(path, "b").mkdir()


def extract(path):
    directory = tarfile.TarInfo(path)
    directory.type, directory.mode = tarfile.DIRTYPE, 0o755
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w") as archive:
        archive.addfile(directory)
        archive.addfile(tarfile.TarInfo(f"{path}/{os.urandom(8).hex()}"))

    tarfile.open(fileobj=io.BytesIO(content.getvalue())).extractall()


CLAIMS = {
    "mkdir": os.mkdir,
    "makedirs": lambda path: os.makedirs(f"{path}/a/b"),
    "pathlib": lambda path: Path(path, "a").mkdir(parents=True),
    "with-owner": with_owner,
    "unguarded": lambda path: [os.mkdir(path), fill(path)],
    "work-if-first": work_if_first,
    "unless-forced": unless_forced,
    "another-error": ignore_another_error,
    "rename": publish,
    "open": lambda path: open(path, "x").close(),
    "absolute": lambda path: os.close(os.open(os.path.abspath(path), os.O_CREAT | os.O_EXCL)),
    "touch": lambda path: Path(path).touch(exist_ok=False),
    "opened-again": lambda path: [open(path, mode).close() for mode in "xw"],
    "link": lambda path: os.symlink("owner", path),
    "shell-mkdir": lambda path: shell(f"mkdir {path}"),
    "shell-noclobber": lambda path: shell(f"set -C; : > {path}"),
}
SHARED = {
    "makedirs-exist-ok": lambda path: os.makedirs(f"{path}/a/b", exist_ok=True),
    "pathlib-exist-ok": lambda path: Path(path, "a").mkdir(parents=True, exist_ok=True),
    "parents": lambda path: os.makedirs(f"{path}/{os.urandom(8).hex()}"),
    "if-missing": if_missing,
    "ignore-errors": ignore_errors,
    "tarfile": extract,
    "shell-results": lambda path: shell(f"mkdir -p {path}; mktemp -p {path}"),
}


@pytest.fixture(scope="module")
def executor():
    with Executor(2) as executor:
        # Both processes have to run, or the second call would see the path of the first.
        while len(set(executor.map(lambda _: time.sleep(0.5) or os.environ["ZG_CHUNK"], "ab"))) < 2:
            pass
        yield executor


def errors_of(executor, create, path):
    futures = [executor.submit(lambda: [create(path), time.sleep(0.7)]) for _ in range(2)]
    return [future.exception() for future in futures if future.exception()]


@pytest.mark.parametrize("name", CLAIMS)
def test_only_one_call_gets_a_lock(executor, name):
    (error,) = errors_of(executor, CLAIMS[name], name)

    assert isinstance(error, CallError) and name in str(error)
    # A later call sees the lock.
    assert isinstance(executor.submit(CLAIMS[name], name).exception(), OSError)


@pytest.mark.parametrize("name", SHARED)
def test_calls_share_a_path_that_is_no_lock(executor, name):
    assert errors_of(executor, SHARED[name], name) == []
    assert os.path.exists(name)


def test_a_call_does_not_get_the_lock_that_the_program_has_taken_meanwhile(executor):
    future = executor.submit(lambda: [print("in"), time.sleep(2), os.mkdir("mine")])
    while not future.log:
        time.sleep(0.05)
    os.mkdir("mine")

    assert isinstance(future.exception(), CallError)


def test_a_lock_can_be_taken_again_after_its_release(executor):
    for _ in range(4):
        executor.submit(os.mkdir, "again").result()
        executor.submit(os.rmdir, "again").result()


def test_calls_share_an_empty_file_that_was_there_before(executor):
    Path("flock").touch()

    assert errors_of(executor, lambda path: open(path, "w").close(), "flock") == []


def test_mkdir_can_be_used_like_the_real_one(executor):
    def use():
        class Accessor:
            mkdir = os.mkdir

        Accessor().mkdir("by-class")
        os.mkdir(b"below", 0o700, dir_fd=os.open("by-class", os.O_RDONLY))
        return os.mkdir, os.mkdir in os.supports_dir_fd, os.mkdir.__name__

    assert executor.submit(use).result() == (os.mkdir, True, "mkdir")
    assert os.listdir("by-class") == ["below"]


@pytest.mark.parametrize("name", ["mkdir", "open"])
def test_the_lock_of_an_initializer_gets_a_warning(name, caplog):
    with Executor(1, initializer=CLAIMS[name], initargs=["gpu0"]) as executor:
        executor.submit(abs, 1).result()

    assert "gpu0" in caplog.text and "cannot be a lock" in caplog.text
