"""Round trips, bytes and requests. Unlike times, they do not depend on the machine's load."""

import os
import random
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

MB = 1_000_000
# Long enough that messages which are sent together are in flight together.
DELAY = 0.02
MODULES = 300


@pytest.fixture
def cluster(start_cluster, kind):
    return start_cluster(workers=1, delay=0, rootless=kind == "rootless")


@contextmanager
def far_away(machine):
    """Yields the traffic of a machine while its link has a delay."""
    machine.link.delay = DELAY
    try:
        with machine.link.measure() as traffic:
            yield traffic
    finally:
        machine.link.delay = 0


@contextmanager
def new_worker(cluster):
    machine = cluster.add_machine(f"new{random.randrange(10**9)}")
    cluster.join(machine, "--cpus 2")
    yield machine

    cluster.workers.remove(machine)
    machine.close()


def fuse_reads(machine):
    """Calls of `read` by the threads that serve a worker's mounts. Each request takes one."""
    network = os.readlink(f"/proc/{machine.pid}/ns/net")

    counts = []
    for thread in Path("/proc").glob("[0-9]*/task/*"):
        with suppress(OSError):
            is_of_machine = os.readlink(thread / "ns/net") == network
            if is_of_machine and (thread / "comm").read_text().startswith("fuser-"):
                counts.append(int((thread / "io").read_text().split("syscr:")[1].split()[0]))
    assert counts
    return sum(counts)


@pytest.fixture
def packages(ann):
    """Gives Ann a venv without bytecode, and `use.py`, which reads a part of its packages."""
    venv = ann.directory / ".venv"
    ann.ok("python3 -m venv --without-pip .venv")
    (packages,) = venv.glob("lib/*/site-packages")

    for number in range(MODULES):
        package = packages / f"package{number:03}"
        package.mkdir()
        (package / "__init__.py").write_text(f"from . import inner\nVALUE = {number}\n")
        (package / "inner.py").write_text(f"TEXT = '{os.urandom(2000).hex()}'\n")
        (package / "table.bin").write_bytes(os.urandom(100_000))

    script = (
        "total = 0\n"
        f"for number in range({MODULES}):\n"
        "    package = __import__(f'package{number:03}')\n"
        "    if number % 5 == 0:\n"
        "        total += len(open(package.__path__[0] + '/table.bin', 'rb').read())\n"
        "print(total)\n"
    )
    ann.write({"use.py": script})
    ann.activate(venv)
    return packages


@pytest.mark.slow
@pytest.mark.kinds("root")
def test_the_results_of_many_chunks_take_few_round_trips(cluster, ann):
    script = "echo $ZG_CHUNK | tee out; echo note >&2"
    ann.ok(f"zg submit --wait --no-input --name many --array 1-400 -- sh -c '{script}'")
    numbers = [str(number) for number in range(1, 401)]

    for verb in ["logs", "table", "get"]:
        with far_away(cluster.laptop) as traffic:
            output = ann.ok(f"zg job {verb} many")
        assert traffic.round_trips <= 20, verb

        if verb == "logs":
            assert [word for word in output.split() if word in numbers] == numbers
        if verb == "table":
            assert [line.split(",")[-1] for line in output.splitlines()[1:]] == numbers
    assert [
        path.read_text().strip() for path in sorted(ann.directory.glob("many/*/out"))
    ] == numbers


@pytest.mark.slow
@pytest.mark.kinds("rootless", slow=["root"])
def test_a_new_worker_fetches_the_neighbours_of_files_that_are_read(cluster, ann):
    (ann.directory / "pictures").mkdir()
    for number in range(200):
        for extension in ["jpg", "raw"]:
            (ann.directory / f"pictures/{number:03}.{extension}").write_bytes(os.urandom(110_000))
    ann.give(ann.directory)

    with new_worker(cluster) as worker:
        run = f"zg run --node {worker.name} --input pictures"
        with far_away(worker) as one:
            ann.ok(f"{run} -- wc -l pictures/100.raw")
        with far_away(worker) as many:
            ann.ok(f"{run} --shell 'cat pictures/*.jpg | wc -c'", "22000000\n")

    assert one.bytes_down < 0.4 * MB
    assert many.bytes_down < 23 * MB
    assert many.content_round_trips <= 40


@pytest.mark.ci
@pytest.mark.kinds("rootless", slow=["root"])
def test_a_worker_fetches_no_file_of_another_row(cluster, ann):
    (ann.directory / "rows").mkdir()
    for number in range(100):
        (ann.directory / f"rows/{number:03}.bin").write_bytes(os.urandom(110_000))
    ann.give(ann.directory)

    with new_worker(cluster) as worker, worker.link.measure() as traffic:
        script = "case {file} in rows/0[01]*) cat {file} > /dev/null; esac"
        ann.ok(f"zg run --node {worker.name} --each-file 'rows/*' --shell '{script}'")
    assert 20 * 110_000 < traffic.bytes_down < 23 * 110_000


@pytest.mark.slow
@pytest.mark.kinds("rootless", "root")
def test_an_environment_is_compiled_once_and_a_warm_mount_is_silent(cluster, ann, packages):
    ann.notes("zg run -- python use.py", "compiling", ".venv")
    assert list(packages.glob("package299/__pycache__/inner.*.pyc"))

    before = fuse_reads(cluster.workers[0])
    assert ann.run("zg run -- python use.py")[:2] == (0, "6000000\n")
    assert fuse_reads(cluster.workers[0]) - before < MODULES / 2

    assert "compiling" not in ann.succeeds("zg run -- python -c pass").error


@pytest.mark.slow
@pytest.mark.kinds("root")
def test_a_new_worker_fetches_at_once_what_another_has_read(cluster, ann, packages):
    ann.ok("zg run --node worker1 --shell 'python use.py; sleep 1'")

    with new_worker(cluster) as worker, far_away(worker) as traffic:
        ann.ok(f"zg run --node {worker.name} -- python use.py", "6000000\n")
    assert traffic.content_round_trips <= 20
    assert traffic.bytes_down < 12 * MB


@pytest.mark.ci
@pytest.mark.kinds("root")
def test_an_edit_takes_few_round_trips_however_large_the_environment_is(cluster, ann, packages):
    ann.write({"small.py": "print(1)\n"})
    ann.ok("zg run -- python small.py")

    # Its polls would be counted too.
    ann.stop_serving_files()
    ann.write({"small.py": "print(2)\n"})
    with far_away(cluster.laptop) as traffic:
        ann.ok("zg submit --hold -- python small.py")
    assert traffic.round_trips <= 17
    assert traffic.bytes_up < 0.1 * MB


@pytest.mark.slow
@pytest.mark.kinds("root")
def test_text_travels_compressed_in_every_direction(cluster, ann):
    ann.ok("seq 1000000 > numbers")
    size = (ann.directory / "numbers").stat().st_size

    laptop, worker = cluster.laptop.link, cluster.workers[0].link
    with laptop.measure() as of_laptop, worker.measure() as of_worker:
        ann.ok("zg run --get . -- sh -c 'tac numbers > reversed'; tac reversed | cmp - numbers")

    for traffic in [of_laptop, of_worker]:
        assert traffic.bytes_up < size / 2 and traffic.bytes_down < size / 2


@pytest.mark.slow
@pytest.mark.kinds("rootless", "root")
def test_chunks_that_add_a_file_share_their_overlay(ann):
    ann.write({"data": "hello\n"})
    # The overlay makes its own copy of a directory when something is first written there.
    births = ann.ok("zg run --array 1-100 --shell 'echo $ZG_CHUNK > out; stat -c %w .'")
    assert 1 <= len(set(births.splitlines())) <= 2


@pytest.mark.slow
@pytest.mark.kinds("root")
def test_an_idle_worker_sends_only_heartbeats(cluster):
    with cluster.workers[0].link.measure() as traffic:
        time.sleep(5)

    # It has two connections to storage for files, and one for streams. Each has a ping and its
    # reply every 15 s.
    assert traffic.pings <= 6 * (1 + traffic.seconds // 15)
