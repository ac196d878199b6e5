"""Round trips, bytes and requests. Unlike times, they do not depend on the machine's load."""

import os
import random
import re
import subprocess
import time
from collections import Counter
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
def far_away(machine, delay=DELAY):
    """Yields the traffic of a machine while its link has a delay."""
    machine.link.delay = delay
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


def threads_of(machine, prefix):
    """The directories in `/proc` of a machine's threads whose names begin with `prefix`."""
    network = os.readlink(f"/proc/{machine.pid}/ns/net")

    threads = []
    for thread in Path("/proc").glob("[0-9]*/task/*"):
        with suppress(OSError):
            is_of_machine = os.readlink(thread / "ns/net") == network
            if is_of_machine and (thread / "comm").read_text().startswith(prefix):
                threads.append(thread)
    assert threads
    return threads


def fuse_reads(machine):
    """Calls of `read` by the threads that serve a worker's mounts. Each request takes one."""
    texts = [(thread / "io").read_text() for thread in threads_of(machine, "fuser-")]
    return sum(int(text.split("syscr:")[1].split()[0]) for text in texts)


@contextmanager
def system_calls(machine, file):
    """Yields a counter, which finally has the calls of a worker's slot processes, by name."""
    slots = threads_of(machine, "zg-slot")
    # A debug build checks each descriptor with `fcntl` before it closes it.
    command = ["strace", "--summary-only", "--trace=!fcntl", "-U", "name,calls", "-o", file]
    command += [f"--attach={thread.name}" for thread in slots]

    calls = Counter()
    with subprocess.Popen(command, stderr=subprocess.PIPE) as strace:
        for _ in slots:
            assert b"attached" in strace.stderr.readline()
        try:
            yield calls
        finally:
            strace.terminate()

    for name, count in re.findall(r"^(\w+) +(\d+)$", file.read_text(), re.MULTILINE):
        calls[name] = int(count)
    del calls["total"]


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


def fewest_round_trips(cluster, ann, line, prepare="true"):
    """The best of some runs, each with new connections. A slow job opens a stream, which counts."""
    counts = []
    for _ in range(3):
        ann.ok(prepare)
        ann.stop_serving_files()
        with far_away(cluster.laptop, 5 * DELAY) as traffic:
            ann.ok(line)
        assert traffic.bytes_up < 0.1 * MB
        counts.append(traffic.round_trips)
    return min(counts)


@pytest.mark.ci
@pytest.mark.kinds("root")
def test_a_run_takes_few_round_trips_however_large_the_environment_is(cluster, ann, packages):
    ann.write({"small.sh": "echo 1 | tee result\n"})
    ann.ok("git init -q && zg submit --wait -- .venv/bin/python -c pass")
    ann.ok("zg run -- true")
    assert fewest_round_trips(cluster, ann, "zg run -- true") <= 7

    edit = "echo >> small.sh; rm -f result"
    command = "sh small.sh .venv/bin/python"
    assert fewest_round_trips(cluster, ann, f"zg run -- {command}", edit) <= 11
    assert fewest_round_trips(cluster, ann, f"zg run --get . -- {command}", edit) <= 14


@pytest.mark.slow
@pytest.mark.kinds("root")
def test_an_edit_among_50000_files_stores_little(cluster, ann):
    ann.write({f"{number // 20}/{number}.c": f"int n{number};\n" for number in range(50_000)})
    ann.ok("git init -q && git -c core.bigFileThreshold=1 add . && zg run -- true")

    before = ann.json("file list --all", "files")
    ann.write({"7/140.c": "edited\n", "7/new.c": "new\n"})
    ann.ok("zg run -- cat 7/140.c 7/141.c 7/new.c", "edited\nint n141;\nnew\n")
    known = {file["id"] for file in before}
    new = [file for file in ann.json("file list --all", "files") if file["id"] not in known]
    assert 0 < sum(file["length"] for file in new) < 0.1 * MB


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


@pytest.mark.ci
@pytest.mark.kinds("rootless", "root")
def test_chunks_with_inputs_of_their_own_share_only_their_working_directory(ann):
    ann.write({"data": "hello\n"})
    ann.ok("zg run --name first --array 1-20 --shell 'mkdir -p own/$ZG_CHUNK; cp data own/*'")

    script = "echo $(stat -c %w .) own/*/*; touch own/$ZG_CHUNK/new"
    lines = ann.ok(f"zg run --array 1-20 --input 'job:first.{{#}}/own' --shell '{script}'")
    births, files = zip(*(line.rsplit(" ", 1) for line in lines.splitlines()))
    assert sorted(files) == sorted(f"own/{number}/data" for number in range(1, 21))
    # Before a slot's first write, the directory is that of the inputs.
    assert len(set(births)) <= 3


@pytest.mark.ci
@pytest.mark.needs("strace")
def test_a_chunk_that_writes_a_file_takes_few_system_calls_and_requests(cluster, ann, tmp_path):
    ann.write({"data": "hello\n"})
    array = "zg run --array 1-200 --shell 'head -c 100000 /dev/zero > out-$ZG_CHUNK'"
    ann.ok(array)

    worker = cluster.workers[0]
    requests_before = fuse_reads(worker)
    with system_calls(worker, tmp_path / "calls") as calls:
        ann.ok(array)

    assert calls["clone"] == 200 and calls["mount"] < 20
    assert calls.total() < 200 * 180
    assert fuse_reads(worker) - requests_before < 200 * 2


@pytest.mark.slow
@pytest.mark.kinds("rootless")
def test_a_new_worker_takes_few_round_trips_for_many_hits_of_the_cache(cluster, ann):
    ann.write({"data": "hello\n"})
    sweep = "zg run --cache --array 1-200 --shell 'sleep 0.05; cat data'"
    ann.ok(sweep)

    with new_worker(cluster) as worker, far_away(worker) as traffic:
        ann.ok(f"{sweep} --node {worker.name}", 200 * "hello\n")
    assert traffic.content_round_trips <= 20


@pytest.mark.slow
@pytest.mark.kinds("rootless")
def test_a_chunk_of_a_pipeline_takes_no_round_trip_of_its_own(cluster, ann):
    ann.write({"data": "hello\n"})
    ann.ok("zg run --name first --array 1-200 --shell 'cp data copy'")

    second = "zg run --array 1-200 --input 'job:first.{#}/copy' -- cat copy"
    with far_away(cluster.workers[0]) as traffic:
        ann.ok(second, 200 * "hello\n")
    # Two slots would need 100 if each chunk waited for one.
    assert traffic.content_round_trips < 100


@pytest.mark.slow
@pytest.mark.kinds("rootless", "root")
@pytest.mark.needs("strace")
def test_a_project_below_tmp_is_mounted_once(cluster, ann, tmp_path):
    array = "mkdir -p /tmp/project && cd /tmp/project && touch data && zg run --array 1-100 -- true"
    ann.ok(array)

    with system_calls(cluster.workers[0], tmp_path / "calls") as calls:
        ann.ok(array)
    assert calls["clone"] == 100 and calls["mount"] < 10


@pytest.mark.ci
def test_cached_project_files_take_no_requests_without_root(cluster, ann):
    ann.write({f"texts/{number}": f"{number}\n" for number in range(300)})

    before = fuse_reads(cluster.workers[0])
    ann.ok("zg run --shell 'for n in $(seq 10); do cat texts/*; done | wc -l'", "3000\n")
    # The first read of each file takes one.
    assert fuse_reads(cluster.workers[0]) - before < 300 + 60


@pytest.mark.ci
def test_files_larger_than_the_cache_stay_between_reads_without_root(start_cluster):
    cluster = start_cluster(workers=0, delay=0, rootless=True)
    worker = cluster.add_machine("small")
    first = cluster.join(worker, "--cpus 2")
    first.terminate()
    first.wait()
    worker.owner.ok("sed -i '1i cache_size_max = 16_000_000' $(find ~ -name settings.toml)")
    cluster.start_worker(worker)

    ann = cluster.login("ann")
    write = "head -c 30000000 /dev/urandom > file; truncate -s 70M file; cksum < file"
    written = ann.ok(f"zg run --name sparse --no-input --shell '{write}'")
    ann.ok("head -c 120000000 /dev/urandom > large")

    with worker.link.measure() as of_large:
        ann.ok("zg run --input large --shell 'cksum < large'", ann.ok("cksum < large"))
    with worker.link.measure() as of_sparse:
        ann.ok("zg run --no-input --input job:sparse:in --shell 'cksum < in/file'", written)

    assert of_large.bytes_down < 130 * MB
    # Its stored blocks are evicted while the file is rebuilt, so some are fetched twice.
    assert of_sparse.bytes_down < 120 * MB


@pytest.mark.slow
@pytest.mark.kinds("root")
def test_an_idle_worker_sends_only_heartbeats(cluster):
    with cluster.workers[0].link.measure() as traffic:
        time.sleep(5)

    # It has two connections to storage for files, and one for streams. Each has a ping and its
    # reply every 15 s.
    assert traffic.pings <= 6 * (1 + traffic.seconds // 15)
