"""The programs of `mounts.rs`. Each runs in a directory with `a`, `b` and `real`."""

import contextlib
import errno
import fcntl
import itertools
import mmap
import os
import random
import shutil
import signal
import sqlite3
import stat
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

PLACES = A, B, REAL = Path("a"), Path("b"), Path("real")


@contextlib.contextmanager
def fails_with(*numbers):
    try:
        yield
    except OSError as error:
        assert error.errno in numbers, error
    else:
        raise AssertionError("it has succeeded")


def on_all_places(function):
    """Calls a function in two processes for each place, at the same time."""
    with ProcessPoolExecutor(6) as pool:
        return list(pool.map(function, PLACES * 2))


def an_open_sees_what_was_closed_before():
    for writer, reader in itertools.permutations(PLACES, 2):
        assert not (reader / "file").exists()
        # Neither the size nor the time of modification reveals these changes.
        for size in (1, 300_000):
            for byte in b"xyz":
                (writer / "file").write_bytes(bytes([byte]) * size)
                os.utime(writer / "file", (1, 1))
                assert (reader / "file").read_bytes() == bytes([byte]) * size
        assert "file" in os.listdir(reader)
        (writer / "file").unlink()


def a_directory_that_is_replaced_elsewhere_leads_to_the_new_one():
    (A / "d/e").mkdir(parents=True)
    (A / "d/e/file").write_text("old")
    (B / "d").rename(B / "old")
    assert not (A / "d/e/file").exists() and not (A / "d").exists()

    (A / "d/e").mkdir(parents=True)
    (A / "d/e/file").write_text("new")
    shutil.rmtree(B / "d")
    (B / "d").symlink_to("old")
    assert (A / "d/e/file").read_text() == "old"

    (A / "gone").mkdir()
    (B / "gone").rmdir()
    (A / "gone").mkdir()
    (B / "gone").rmdir()
    assert not (A / "gone").exists()
    (A / "gone").write_text("a file")


def an_open_file_outlives_its_name():
    (A / "file").write_bytes(b"1" * 300_000)
    with open(A / "file", "rb") as old:
        (B / "next").write_text("new")
        (B / "next").replace(B / "file")
        assert (A / "file").read_text() == "new"
        assert old.read() == b"1" * 300_000 and os.fstat(old.fileno()).st_nlink == 0


def append_lines(place):
    with open(place / "log", "a", buffering=1) as log:
        for number in range(200):
            log.write(f"{os.getpid()} {number}\n")


def appends_lose_no_line():
    on_all_places(append_lines)
    numbers = [int(line.split()[1]) for line in open(A / "log")]
    assert sorted(numbers) == sorted(list(range(200)) * 6)


def claim_names(place):
    won = []
    for number in range(100):
        for kind, create in [("d", Path.mkdir), ("f", lambda it: it.touch(exist_ok=False))]:
            with contextlib.suppress(FileExistsError):
                create(place / f"{kind}{number}")
                won.append(f"{kind}{number}")
    return won


def only_one_process_creates_a_name():
    won = sorted(itertools.chain(*on_all_places(claim_names)))
    assert len(won) == 200 and won == sorted(os.listdir(REAL))


def count_under_locks(place):
    for name, lock in [("flock", fcntl.flock), ("lockf", fcntl.lockf)]:
        with open(place / name, "r+b", buffering=0) as file:
            for _ in range(50):
                lock(file, fcntl.LOCK_EX)
                number = int(os.pread(file.fileno(), 10, 0))
                os.pwrite(file.fileno(), b"%9d" % (number + 1), 0)
                lock(file, fcntl.LOCK_UN)


def locks_exclude_other_mounts_and_local_programs():
    for name in ("flock", "lockf"):
        (REAL / name).write_text("0")
    on_all_places(count_under_locks)
    assert [int((A / name).read_text()) for name in ("flock", "lockf")] == [300, 300]

    # Closing a file releases its locks.
    for lock in (fcntl.flock, fcntl.lockf):
        for place in PLACES * 20:
            with open(place / "flock", "r+") as file:
                lock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            os.listxattr(place)


def a_signal_ends_the_wait_for_a_lock():
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    with open(A / "lock", "w") as held, open(B / "lock", "w") as wanted:
        fcntl.flock(held, fcntl.LOCK_EX)
        signal.setitimer(signal.ITIMER_REAL, 0.2)
        try:
            fcntl.flock(wanted, fcntl.LOCK_EX)
        except KeyboardInterrupt:
            return
    raise AssertionError("both have the lock")


def insert_rows(place):
    database = sqlite3.connect(place / "db", timeout=60)
    for number in range(20):
        with database:
            database.execute("insert into rows values (?)", [number])


def a_database_keeps_all_rows():
    sqlite3.connect(A / "db").execute("create table rows (number)").connection.close()
    on_all_places(insert_rows)
    database = sqlite3.connect(B / "db")
    assert database.execute("select count(*) from rows").fetchall() == [(120,)]
    assert database.execute("pragma integrity_check").fetchall() == [("ok",)]


def only_a_sole_writer_can_map_a_file():
    (REAL / "file").write_text("....")
    with open(A / "file", "r+b") as first, mmap.mmap(first.fileno(), 0) as mapping:
        mapping[:2] = b"ab"
        with open(B / "file", "r+b") as second, fails_with(errno.ENODEV):
            mmap.mmap(second.fileno(), 0)
    assert (REAL / "file").read_text() == "ab.."

    (REAL / "locked").write_text("....")
    with open(REAL / "locked", "r+b") as local:
        fcntl.lockf(local, fcntl.LOCK_SH, 1)
        with open(B / "locked", "r+b") as remote, fails_with(errno.ENODEV):
            mmap.mmap(remote.fileno(), 0)


HOLDER = """import fcntl, os
fcntl.flock(file := open("b/lock", "w"), fcntl.LOCK_EX)
print(flush=True)
input()
os.write(file.fileno(), b"late")
"""


def a_lost_mount_frees_its_locks_and_reports_no_error():
    holder = subprocess.Popen(
        [sys.executable, "-c", HOLDER], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    holder.stdout.readline()
    os.write(0, b"\0")

    with open(A / "lock") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
    with contextlib.suppress(subprocess.TimeoutExpired):
        holder.communicate(b"\n", timeout=0.5)
    assert holder.poll() is None and (REAL / "lock").read_text() == ""
    holder.kill()


def private_paths_stay_with_their_mount():
    (A / "home").mkdir()
    for path in ["env/file", "home/.cache/file", "home/__pycache__/file", "home/file"]:
        (A / path).parent.mkdir(exist_ok=True)
        (A / path).write_text("mine")
        assert (A / path).read_text() == "mine"
        assert (B / path).exists() == (REAL / path).exists() == (path == "home/file")
    with fails_with(errno.EROFS):
        (A / "input/file").write_text("new")

    # Programs cannot see the server's bytecode, so it must not keep a directory from being removed.
    (REAL / "package/__pycache__").mkdir(parents=True)
    (REAL / "package/__pycache__/module.pyc").touch()
    shutil.rmtree(A / "package")


def write_at(path, offset, data):
    with open(path, "r+b") as file:
        file.seek(offset)
        file.write(data)


def describe(path):
    found = os.stat(path)
    return found.st_mode, stat.S_ISREG(found.st_mode) and (found.st_size, found.st_nlink)


def random_operation(choices):
    first, second = ("/".join(choices.choices("xyz", k=choices.randint(1, 2))) for _ in range(2))
    size = choices.choice([0, 10, 5_000, 200_000])
    data = choices.randbytes(choices.choice([1, 5_000, 200_000]))
    operations = {
        "write": lambda top: (top / first).write_bytes(data),
        "write at": lambda top: write_at(top / first, size, data),
        "truncate": lambda top: os.truncate(top / first, size),
        "read": lambda top: hash((top / first).read_bytes()),
        "stat": lambda top: describe(top / first),
        "list": lambda top: sorted(os.listdir(top / first)),
        "mkdir": lambda top: os.mkdir(top / first),
        "rmdir": lambda top: os.rmdir(top / first),
        "unlink": lambda top: os.unlink(top / first),
        "rename": lambda top: os.rename(top / first, top / second),
        "link": lambda top: os.link(top / first, top / second),
        "symlink": lambda top: os.symlink(second, top / first),
        "readlink": lambda top: os.readlink(top / first),
    }
    name = choices.choice(list(operations))
    return (name, first, second), operations[name]


# The errors of a kernel that still takes a name for a directory, until a program looks at it.
MISTAKEN_FOR_A_DIRECTORY = ("EISDIR", "ENOTDIR", "EPERM", "ESTALE", "EINVAL")


def outcome(operation, top):
    try:
        return operation(top)
    except OSError as error:
        return errno.errorcode[error.errno]


def random_operations_equal_those_on_a_local_directory():
    for seed in range(30):
        choices = random.Random(seed)
        local = Path(f"local{seed}")
        local.mkdir()
        (REAL / local).mkdir()
        history = []
        for _ in range(200):
            place = choices.choice(PLACES)
            name, operation = random_operation(choices)
            expected = outcome(operation, local)
            history.append(f"{place} {name}: {expected}")
            found = outcome(operation, place / local)
            if found != expected and found in MISTAKEN_FOR_A_DIRECTORY:
                for path in name[1:]:
                    os.path.lexists(place / local / path)
                found = outcome(operation, place / local)
            assert found == expected, "\n".join([f"seed {seed}", *history[-25:], f"found {found}"])
