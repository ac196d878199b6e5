"""Preemption, backfill and reserved GPUs, as ordinary users on another machine see them."""

import pytest

from lab import Cluster, until
from slurm.clusters import NVIDIA_SMI

# It saves its state at SIGTERM, and then exits as if it had succeeded.
CHECKPOINTING = """#!/bin/sh
test -e state && exec cat state
trap 'echo resumed > state; exit 0' TERM
echo started
sleep 1000 & wait
"""


@pytest.fixture
def cluster(programs):
    with Cluster(programs, workers=1, cpus=2) as cluster:
        yield cluster


def submit(person, options):
    return person.ok(f"zg --quiet submit {options}").strip()


def until_running(person, job, count):
    def running():
        return person.json(f"job info {job}", "job")["chunks"]["running"]

    until(f"{count} chunks run", lambda: running() == count)


@pytest.mark.ci
def test_a_preempted_chunk_continues_from_its_files(cluster):
    ann, bob = cluster.login("ann"), cluster.login("bob")
    cluster.operator.ok("zg user quota bob --cpus 1")
    bob.write({"work.sh": CHECKPOINTING})
    bob.fails("zg submit --preemptible --crash-limit 0 -- true", "--crash-limit 0")

    job = submit(bob, "--preemptible --checkpoint --cpus 2 -- sh work.sh")
    until("it has started", lambda: "started" in bob.run(f"zg logs {job}").output)
    ann.ok("zg run -- echo first", "first\n")

    bob.ok(f"zg wait {job}")
    bob.ok(f"zg logs {job}", "started\nresumed\n")


@pytest.mark.slow
def test_the_newest_of_many_checkpoints_is_passed_on(cluster):
    ann = cluster.login("ann")
    attempts = """test $ZG_ATTEMPT = 105 && exec cat state
    echo $ZG_ATTEMPT > state
    exit 1"""
    ann.write({"work.sh": attempts})

    ann.ok("zg run --checkpoint --retries 104 --retry-wait 0s -- sh work.sh", "104\n")


@pytest.mark.slow
def test_a_backfilled_chunk_cannot_delay_the_job_whose_reserved_resources_it_uses(cluster):
    ann, bob = cluster.login("ann"), cluster.login("bob")
    endless = submit(bob, "-- sleep 1000")
    until_running(bob, endless, 1)
    wide = submit(ann, "--cpus 2 -- true")
    short = submit(bob, "--time-limit 15s -- sleep 1000")
    until_running(bob, short, 1)

    bob.notes(f"zg job set {short} --time-limit 1d", "cannot be extended")
    bob.ok(f"zg cancel {endless}")
    ann.ok(f"zg wait {wide}")

    until_running(bob, short, 1)
    assert bob.json(f"chunk list {short}", "chunks")[0]["attempt"] == 2


@pytest.mark.ci
def test_a_worker_sets_its_worth_and_what_its_gpus_keep(cluster):
    node = cluster.add_machine("gpus")
    node.root.write({node.bin / "nvidia-smi": NVIDIA_SMI})
    worker = cluster.join(node, "--cpus 8 --mem 4G")
    worker.terminate()
    worker.wait()
    for setting in ["worth = 0", "gpu_keeps_cpus = 3", "gpu_keeps_memory = 0.75"]:
        node.root.ok(f"sed -i '1i {setting}' /var/lib/ziggurat/worker/settings.toml")
    cluster.start_worker(node, "--cpus 8 --mem 4G")

    ann, bob = cluster.login("ann"), cluster.login("bob")
    until_running(ann, submit(ann, "--cpus 2 --node worker1 -- sleep 1000"), 1)

    for options, count in [("--mem 100M", 2), ("--cpus 0.5 --mem 300M", 3)]:
        job = submit(bob, f"--array 1-99 {options} -- sleep 1000")
        until_running(bob, job, count)

        explained = bob.ok(f"zg explain {job}")
        assert "reserves them for its idle GPUs" in explained
        assert "has 0.0 % of the recent use" in explained
        bob.ok(f"zg cancel {job}")


@pytest.mark.ci
def test_those_who_wait_learn_that_a_budget_has_stopped_the_job(cluster):
    ann = cluster.login("ann")
    ann.start("run", "zg run --shell 'echo started; sleep 1000'", "started")
    ann.start("wait", "sh -c 'echo started; exec zg wait 1'", "started")

    cluster.operator.ok("zg budget set ann 0.001")
    until("both say so", lambda: all("zg job release 1" in ann.log(it) for it in ["run", "wait"]))
