"""Faults of a single node that last: its chunks run elsewhere, and commands name the fault."""

from subprocess import PIPE

import pytest

from lab import until

pytestmark = pytest.mark.needs("nft")

CACHE = "~/.local/state/ziggurat/*/cache"
BLOCK = """nft 'table inet wall {{
    chain out {{ type filter hook output priority 0; tcp dport {ports} drop; }}
}}'"""
UNBLOCK = "nft delete table inet wall"
# The commands that cause and repair each fault, and its error.
FAULTS = {
    "masters": (BLOCK.format(ports="7001"), UNBLOCK, "cannot reach the leading master"),
    "storage": (BLOCK.format(ports="7201-7202"), UNBLOCK, "cannot reach any storage node"),
    "cache": (f"chmod -R a-w {CACHE}", f"chmod -R u+w {CACHE}", "cannot write the cache"),
}


@pytest.fixture
def cluster(start_cluster):
    return start_cluster(rootless=True)


def as_root(machine, line):
    machine.root.ok(f"HOME={machine.owner.home}; {line}")


def expect_sweep(ann, options=""):
    ann.ok(f"zg run {options} --array 1-12 -- sh -c 'sleep 1; cat data'", 12 * "text\n")


@pytest.mark.ci
@pytest.mark.parametrize(
    "fault", [it if it == "storage" else pytest.param(it, marks=pytest.mark.slow) for it in FAULTS]
)
def test_an_unhealthy_worker_returns_its_chunks_and_recovers(cluster, ann, fault):
    cause, repair, error = FAULTS[fault]
    worker = cluster.workers[0]
    ann.write({"data": "text\n"})
    as_root(worker, cause)

    # Without inputs, chunks start on the worker, and their results are stuck there.
    started = ann.ok("zg -q submit --no-input --array 1-4 -- sh -c 'sleep 2; echo text'").strip()
    expect_sweep(ann)
    ann.ok(f"zg wait {started} >&2 && zg logs {started}", 4 * "text\n")

    pinned = ann.ok("zg -q submit --wait-for-workers --node worker1 -- cat data").strip()
    for command in ["zg node list", "zg doctor", f"zg explain {pinned}"]:
        until(f"{command} shows it", lambda: error in ann.run(command).output)

    as_root(worker, repair)
    ann.ok(f"zg wait {pinned} >&2 && zg logs {pinned}", "text\n")
    until("it is healthy", lambda: "unhealthy" not in ann.ok("zg node list"))


@pytest.mark.slow
def test_a_pipe_follows_its_chunk_away_from_a_worker_without_storage(cluster, ann):
    client = ann.start("run", "zg run -- cat > ../out", stdin=PIPE)
    client.stdin.write(b"first\n")
    client.stdin.flush()
    until("it has printed", lambda: ann.run("cat ../out").output)

    (busy,) = [node["name"] for node in ann.nodes("worker") if node["chunks_running"]]
    (worker,) = [machine for machine in cluster.workers if machine.name == busy]
    as_root(worker, FAULTS["storage"][0])
    client.stdin.write(b"second\n")
    client.stdin.close()

    assert client.wait(200) == 0
    ann.ok("cat ../out", "first\nsecond\n")


@pytest.mark.slow
def test_a_deleted_cache_is_created_again(cluster, ann):
    ann.write({"data": "text\n"})
    expect_sweep(ann, "--node worker1")

    as_root(cluster.workers[0], f"rm -r {CACHE}")

    expect_sweep(ann, "--node worker1")


# The first pass of the scrub begins a minute after the start, and the next one a week later.
@pytest.mark.slow
@pytest.mark.own_cluster
def test_the_doctor_reports_a_disk_that_damages_files(cluster, ann):
    store = "/var/lib/ziggurat/server/storage"
    ann.write({"data": "text\n"})
    ann.ok("zg file put data")

    cluster.operator.ok(f"for file in {store}/files/*/*/*.dat; do echo rot >> $file; done")

    finding = "the disk of storage server has damaged 1 file"
    until("the doctor reports it", lambda: finding in cluster.operator.run("zg doctor").output)
    cluster.operator.ok(f"rm {store}/damaged/*")
    until("it is cleared", lambda: finding not in cluster.operator.run("zg doctor").output)
