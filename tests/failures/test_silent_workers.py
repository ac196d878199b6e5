"""A job of `sbatch` never runs twice in one directory, however long its worker's link is cut."""

import itertools
import time

import pytest

from lab import Cluster, until

ABANDON_SECONDS = 14
# Appends its attempt and a count to a file, until it has seen the file `go`.
SCRIPT = """#!/bin/sh
hostname > host
until [ -e go ]; do i=$((i + 1)); echo "$ZG_ATTEMPT $i" >> lines; sleep 0.05; done
"""


@pytest.fixture(scope="module")
def cluster(programs):
    """Ann runs two workers without root, on machines that share her home."""
    with Cluster(programs, workers=0, rootless=True) as cluster:
        cluster.set_timing("abandon_after_ms", ABANDON_SECONDS * 1000)

        for name in ["worker1", "worker2"]:
            cluster.join(cluster.add_machine(name, sees=[cluster.laptop]), "--cpus 1")
        cluster.operator.ok(f"zg user set-unix-user ann ann:{cluster.login('ann').user_id}")
        yield cluster


def attempts(ann):
    """The attempts in the order of the file. One appears twice if it wrote after another began."""
    lines = (ann.directory / "lines").read_text().splitlines()
    return [attempt for attempt, _ in itertools.groupby(line.split()[0] for line in lines)]


def start(cluster, ann):
    """Submits the script. Returns its job, and the machine on which it runs."""
    ann.write({"job.sh": SCRIPT})
    job = ann.ok("zg slurm bin > /dev/null; bin/sbatch --parsable job.sh").strip()

    until("it writes", (ann.directory / "lines").exists)

    host = (ann.directory / "host").read_text().strip()
    return job, next(machine for machine in cluster.workers if machine.name == host)


def finish(ann, job):
    until("the workers are back", lambda: len(ann.nodes("worker")) == 2)
    # Time for a frozen run to get the leader's reply.
    time.sleep(2)

    ann.ok(f"touch go; zg wait {job}")


@pytest.mark.ci
def test_after_a_long_cut_only_the_restart_writes(cluster, ann):
    job, machine = start(cluster, ann)

    machine.root.ok("ip link set eth0 down")
    until("it has restarted", lambda: len(attempts(ann)) > 1)
    machine.root.ok("ip link set eth0 up")

    finish(ann, job)
    assert attempts(ann) == ["1", "2"]
