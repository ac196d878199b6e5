"""The fixture keeps the promises of ../README.md."""

import os
import signal
import socket
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from lab import REPOSITORY, Cluster, CommandFailed, Machine, TimedOut, until

MB = 1_000_000
# Runs a job on a cluster, prints the processes and directories of its machines, and waits.
OWNER = """
import pathlib, sys, lab
with lab.Cluster(pathlib.Path(sys.argv[1]), workers=1, delay=0) as cluster:
    ann = cluster.login("ann")
    ann.ok("setsid sleep 1000 &> /dev/null &")
    ann.start("job", "zg run --shell 'echo begun; sleep 1000'", "begun")
    print(*(machine.pid for machine in lab.Host.running))
    print(*(machine.directory for machine in lab.Host.running))
    print(ann.nodes("worker")[0]["id"], flush=True)
    sys.stdin.read()
"""


@pytest.mark.ci
@pytest.mark.parametrize("name", ["net", "mnt", "pid"])
def test_each_machine_has_its_own_namespace(cluster, name):
    machines = [cluster.server, cluster.laptop, *cluster.workers]
    found = {machine.root.ok(f"readlink -n /proc/self/ns/{name}") for machine in machines}
    assert len(found - {os.readlink(f"/proc/self/ns/{name}")}) == 4


@pytest.mark.parametrize("is_bare", [False, True])
def test_no_machine_sees_the_real_clusters_and_units(is_bare):
    with Machine("laptop", is_bare=is_bare) as machine:
        for path in filter(os.path.exists, ["/var/lib", "/run", "/etc/systemd/system"]):
            assert not machine.file(path).samefile(path)


def test_no_machine_has_a_route_to_the_outside(cluster):
    for machine in [cluster.server, cluster.laptop, *cluster.workers]:
        machine.root.ok("ip route | cut -d ' ' -f 1", "10.77.0.0/24\n")


@pytest.mark.kinds("rootless", ci=["root"])
def test_ann_is_an_ordinary_user_with_an_ordinary_account(cluster, ann):
    ann.ok("id -un; id -Gn; grep -c 'CapEff:.0*$' /proc/self/status", "ann\nann\n1\n")
    ann.fails("zg user add eve", "operator")
    assert ann.ok("zg run -- id -u") != "0\n"

    bob = cluster.login("bob")
    bob.fails(f"ls {ann.home}", "Permission denied")


def test_even_root_on_a_worker_cannot_see_her_files(cluster, ann):
    ann.ok("echo hello | tee data /{tmp,data,scratch,opt}/of-ann")
    for machine in [cluster.server, *cluster.workers]:
        machine.root.ok(f"test ! -e {ann.home} && ! ls /{{tmp,data,scratch,opt}} | grep of-ann")
    assert not any(os.path.exists(f"/{name}/of-ann") for name in ["data", "scratch", "opt"])
    ann.compare("cat data")


def test_workers_cannot_see_the_files_of_the_server(cluster):
    for path in ["/var/lib/ziggurat/server", cluster.server.directory]:
        cluster.operator.ok(f"test -d {path}")
        for machine in [cluster.laptop, *cluster.workers]:
            machine.root.ok(f"test ! -e {path}")


def test_a_rootless_worker_has_no_process_of_root(cluster, ann):
    ann.write({"data": "hello\n"})

    ann.compare("cp data copy")

    cluster.workers[0].root.ok("ps -o user= -p $(pgrep -d, ^zg) | sort -u", "ann\n")


@pytest.mark.ci
def test_an_input_crosses_both_links_once(start_cluster):
    cluster = start_cluster(workers=1, delay=0.02)
    ann = cluster.login("ann")
    worker = cluster.workers[0]
    # A worker that could read a file of this size in place would do so.
    ann.ok(f"head -c {10 * MB} /dev/urandom > data")

    with cluster.laptop.link.measure() as sent, worker.link.measure() as fetched:
        ann.compare("md5sum data")
    assert 10 * MB < sent.bytes_up < 15 * MB and sent.bytes_down < MB
    assert 10 * MB < fetched.bytes_down < 15 * MB and fetched.bytes_up < MB
    assert 0 < fetched.content_round_trips <= fetched.round_trips

    with worker.link.measure() as cached:
        ann.compare("md5sum data")
    assert cached.bytes_down < MB


@pytest.mark.ci
def test_a_link_delays_limits_and_counts_exactly(start_cluster):
    cluster = start_cluster(workers=0, delay=0.05)
    link = cluster.laptop.link
    address = (cluster.server.address, 9000)
    link.forward(9000)
    with cluster.server.network():
        listener = socket.create_server(address)
    with cluster.laptop.network():
        client = socket.create_connection(address)

    with listener, client, listener.accept()[0] as server:

        def exchange(requests):
            for _ in range(requests):
                client.sendall(b"?" * 100)
                server.recv(100, socket.MSG_WAITALL)
            server.sendall(b"!" * 1000)
            client.recv(1000, socket.MSG_WAITALL)

        with link.measure() as serial:
            for _ in range(5):
                exchange(1)
        with link.measure() as pipelined:
            exchange(5)
        link.rate = 2000
        with link.measure() as limited:
            exchange(1)

    assert (serial.bytes_up, serial.bytes_down, serial.round_trips) == (500, 5000, 5)
    assert serial.seconds >= 0.25
    assert (pipelined.round_trips, pipelined.content_round_trips) == (1, 0)
    assert limited.seconds >= 0.6


@pytest.mark.slow
def test_a_closed_cluster_holds_no_threads_or_descriptors(programs):
    threads = set(threading.enumerate())
    descriptors = set(os.listdir("/proc/self/fd"))

    with Cluster(programs, workers=1, delay=0):
        pass

    assert set(threading.enumerate()) <= threads
    assert len(os.listdir("/proc/self/fd")) <= len(descriptors)


@pytest.mark.ci
def test_commands_inherit_no_signals_input_or_variables(ann, monkeypatch):
    monkeypatch.setenv("ZG_CLUSTER", "/nowhere")
    handler = signal.signal(signal.SIGINT, signal.SIG_IGN)
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])
    try:
        ann.ok("grep -cE '^Sig(Ign|Blk):.*0000000$' /proc/self/status", "2\n")
    finally:
        signal.signal(signal.SIGINT, handler)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    ann.ok("readlink /proc/self/fd/0; echo $ZG_CLUSTER", "/dev/null\n\n")


@pytest.mark.ci
def test_a_command_that_hangs_is_ended(ann):
    ann.timeout = 3
    with pytest.raises(TimedOut, match="took over 3 s"):
        ann.ok("sleep 1000 & sleep 1000")
    until("its children have ended", lambda: ann.machine.root.run("pgrep sleep").code == 1)


def test_a_failed_command_is_no_empty_answer(ann):
    with pytest.raises(CommandFailed):
        until("no job is left", lambda: not ann.json("--cluster /nowhere job list", "jobs"))


@pytest.mark.ci
def test_programs_may_be_closed_to_other_users(tmp_path):
    tmp_path.chmod(0o700)
    (tmp_path / "zg").write_text("#!/bin/sh\necho hello\n")
    (tmp_path / "zg").chmod(0o700)

    with Machine("laptop", tmp_path) as machine:
        machine.shell("ann", "ann").ok("zg", "hello\n")


def cgroups(node):
    return [path for path, _, _ in os.walk("/sys/fs/cgroup") if path.endswith(f"/zg-{node}")]


@pytest.mark.ci
@pytest.mark.parametrize("end", [pytest.param("closed", marks=pytest.mark.slow), "killed"])
def test_nothing_is_left_behind(programs, end):
    users = Path("/etc/passwd").read_text()
    command = [sys.executable, "-c", OWNER, programs]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}

    with subprocess.Popen(command, cwd=REPOSITORY / "tests", **pipes) as owner:
        pids = owner.stdout.readline().split()
        directories = owner.stdout.readline().split()
        worker = owner.stdout.readline().strip()
        assert len(pids) == len(directories) == 3

        # Users and mounts exist only in the namespaces, even while the cluster runs.
        assert Path("/etc/passwd").read_text() == users
        mounts = Path("/proc/self/mountinfo").read_text()
        assert not any(word in mounts for word in [*directories, worker])
        if end == "killed":
            owner.kill()

    # The first process of a machine ends after all others, and the namespaces end with it.
    leftovers = [*directories, *(f"/proc/{pid}" for pid in pids)]
    if end == "killed":
        until("all is gone", lambda: not any(map(os.path.exists, leftovers)))
    assert not any(map(os.path.exists, leftovers))
    assert cgroups(worker) == []
