"""Jobs that start while their environment is still being uploaded."""

import os
import time

import pytest

from lab.shell import until
from lab.software import make_venv

pytestmark = [pytest.mark.slow, pytest.mark.kinds("rootless", "root")]

MB = 1_000_000
# Prints a hash of some parts of the library. With an argument, it reads all of it, and pauses that
# many seconds in between.
USE = """\
import hashlib, mmap, sys, time
import package

file = open(package.__path__[0] + "/library.so", "rb")
digest = hashlib.md5(mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)[30_000_000:30_005_000])
digest.update(file.read(100))
for pause in sys.argv[1:]:
    print("started", flush=True)
    while part := file.read(7_000_001):
        time.sleep(float(pause))
        digest.update(part)
print(digest.hexdigest())
"""
RUN = "zg run -- python -B use.py"


@pytest.fixture
def cluster(start_cluster, kind):
    return start_cluster(workers=1, delay=0, rootless=kind == "rootless")


@pytest.fixture
def library(ann):
    """Gives Ann a new venv with a library of 50 MB, and returns the path of that."""
    make_venv(ann.directory / ".venv")
    (packages,) = ann.directory.glob(".venv/lib/*/site-packages")
    (packages / "package").mkdir()
    (packages / "package/__init__.py").write_text("VALUE = 1\n")
    (packages / "package/library.so").write_bytes(os.urandom(50 * MB))

    ann.write({"use.py": USE})
    ann.give(ann.directory)
    ann.activate(ann.directory / ".venv")
    yield packages / "package/library.so"
    ann.stop_serving_files()


def wait_for_uploads(ann):
    uploads = ann.home / ".local/state/ziggurat/jobs/uploads"
    until("the environment is stored", lambda: not any(uploads.iterdir()))


def test_a_program_gets_what_it_reads_first_and_the_rest_follows(cluster, ann, library):
    expected = ann.ok("python -B use.py")
    # At this rate, the background cannot add much before the job ends.
    cluster.laptop.link.rate = 2 * MB
    with cluster.laptop.link.measure() as traffic:
        first = ann.succeeds(RUN)
    assert first.output == expected and traffic.bytes_up < 20 * MB
    assert "keep this computer online" in first.error and "may go offline" in first.error

    assert "/.zg/" not in ann.ok("zg job info last")

    # The next job gets the same parts without requests.
    ann.stop_serving_files()
    with cluster.laptop.link.measure() as traffic:
        ann.ok(RUN, expected)
    assert traffic.bytes_up < 2 * MB

    cluster.laptop.link.rate = None
    wait_for_uploads(ann)
    assert list(library.parent.glob("__pycache__/*.pyc"))
    with cluster.laptop.link.measure() as traffic:
        assert ann.run(f"{RUN} 0") == (0, ann.ok("python -B use.py 0"), "")
    assert traffic.bytes_up < 0.2 * MB


def test_a_job_needs_no_computer_once_zg_run_says_so(ann, library):
    run = ann.start(
        "run", "zg run -- .venv/bin/python -c 'import time; time.sleep(600)'", "stored .venv"
    )
    run.kill()
    wait_for_uploads(ann)
    ann.stop_serving_files()

    checksum = f"cksum {library.relative_to(ann.directory)}"
    expected = ann.ok(checksum)
    library.unlink()
    ann.ok(f"zg job shell last -- {checksum}", expected)


def test_zg_run_warns_if_a_file_is_gone_before_it_is_stored(ann, library):
    run = ann.start(
        "run", "zg run -- python -c 'import time; time.sleep(600)'", "keep this computer online"
    )
    library.unlink()
    until("it warns", lambda: "has changed during its upload" in ann.log("run"))
    run.kill()
    assert "stored .venv" not in ann.log("run")


def test_bytecode_that_a_local_import_refreshes_fails_no_job(cluster, ann, library):
    ann.ok("python -c 'import package'")
    (library.parent / "__init__.py").write_text("VALUE = 22\n")
    cluster.laptop.link.rate = 2 * MB

    program = "import time; time.sleep(2); import package; print(package.VALUE)"
    run = ann.start("run", f"zg run -- python -c '{program}'", "keep this computer online")
    ann.ok("python -c 'import package'")
    assert run.wait(60) == 0 and "22\n" in ann.log("run")


def test_no_byte_is_wrong_or_missing_if_the_client_is_killed_or_its_link_is_cut(
    cluster, ann, library
):
    link = cluster.laptop.link
    link.rate = 8 * MB
    run = ann.start("run", f"{RUN} 2.5", "started")

    for fault in [ann.stop_serving_files, link.cut, link.cut, run.kill, ann.stop_serving_files]:
        time.sleep(1.7)
        fault()
    ann.ok("zg wait last")

    ann.ok("zg logs last", ann.ok("python -B use.py 0"))
    wait_for_uploads(ann)
    ann.ok(f"{RUN} 0", ann.ok("python -B use.py 0"))


def test_a_chunk_fails_if_its_library_changes_before_it_is_stored(cluster, ann, library):
    cluster.laptop.link.rate = 2 * MB
    run = ann.start("run", f"{RUN} 1", "started")
    library.write_bytes(os.urandom(50 * MB))
    cluster.laptop.link.rate = None

    assert run.wait(120) != 0
    assert "library.so has changed" in ann.log("run")


CATCHING_CALL = """\
import package, subprocess, ziggurat

def read(path):
    try:
        return len(open(path, "rb").read())
    except OSError:
        return "caught"

if __name__ == "__main__":
    path = package.__path__[0] + "/library.so"
    with ziggurat.Executor(max_workers=1) as executor:
        print(executor.submit(abs, -1).result(), flush=True)
        CHANGE
        print(executor.submit(read, path).result())
"""


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        ('open(path, "ab").write(b"more")', "library.so has changed"),
        (
            'subprocess.run(["zg", "allow", "--hide", path], check=True, capture_output=True)',
            "library.so",
        ),
    ],
    ids=["changed", "hidden"],
)
def test_a_call_cannot_catch_the_error_of_an_input(cluster, ann, library, change, cause):
    ann.write({"call.py": CATCHING_CALL.replace("CHANGE", change)})
    cluster.laptop.link.rate = 2 * MB

    ended = ann.run("python call.py")
    assert ended.code != 0 and ended.output == "1\n", ended
    assert cause in ended.error


def test_resubmit_takes_stored_or_unchanged_files_and_otherwise_refuses(cluster, ann, library):
    expected = ann.ok("python -B use.py")
    cluster.laptop.link.rate = 2 * MB
    ann.ok(RUN, expected)
    assert ann.ok("zg job resubmit last --follow").endswith(expected)

    times = library.stat()
    library.touch()
    ann.fails("zg job resubmit last", "not stored", "library.so has changed")

    ann.stop_serving_files()
    os.utime(library, ns=(times.st_atime_ns, times.st_mtime_ns))
    cluster.laptop.link.rate = None
    ann.ok("zg serve-files")
    wait_for_uploads(ann)
    library.write_bytes(b"changed")
    assert ann.ok("zg job resubmit last --follow").endswith(expected)


def test_for_resume_bytecode_is_no_change_but_a_library_that_was_read_in_parts_is(ann, library):
    resume = "zg run --name study --resume -- python -B use.py"
    ann.ok(resume)
    wait_for_uploads(ann)
    ann.notes(resume, "1 of 1 chunks have finished")

    library.write_bytes(os.urandom(50 * MB))
    ann.fails(resume, ".venv")


def test_an_array_and_an_input_are_uploaded_first(cluster, ann, library):
    for options in ["--array 1-2", "--input .venv"]:
        library.write_bytes(os.urandom(50 * MB))
        with cluster.laptop.link.measure() as traffic:
            ann.ok(f"zg run {options} -- python -c pass")
        assert traffic.bytes_up > 50 * MB
    assert list(library.parent.glob("__pycache__/*.pyc"))
