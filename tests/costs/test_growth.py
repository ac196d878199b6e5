"""A cluster that runs jobs for months stops growing: `cargo xtask soak growth`."""

import os
import re
import subprocess
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest

MB = 1_000_000
SAMPLES = 40
# The growth in the second half that counts as noise, besides a tenth. It covers the tables whose
# limits take more jobs to reach: the UUIDs of deleted jobs, and the hashes of local files.
SLACK = {"memory": 3 * MB, "disk": 3 * MB, "descriptors": 20}
# The number of projects in which jobs run at the same time.
PROJECTS = 4
# The lines that give each role a short retention.
SETTINGS = {
    "master": "retention = { jobs_s = 30, idle_files_s = 15 }",
    "storage": "grace_period_s = 15\\ntrash_s = 1",
    "worker": "sweep_interval_ms = 20000",
}
EDIT_AND_RUN = """
    for job in $(seq $count); do
        token=$RANDOM$RANDOM$RANDOM
        echo "echo $token | tee result; cat data > /dev/null" > script
        head -c 20000 /dev/urandom > data
        [ "$(zg -q run -- sh script)" = $token ] || exit 1
    done
"""


def processes(machine):
    """Yields the name and the /proc directory of each process of `zg` on a machine."""
    network = os.readlink(f"/proc/{machine.pid}/ns/net")
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if os.readlink(process / "ns/net") == network:
                line = (process / "cmdline").read_text().replace("\0", " ")
                if re.match(r"\S*zg", line):
                    role = re.search(r"master|storage|loadbalancer|serve-files|$", line)[0]
                    yield role or machine.name, process


def measure(cluster):
    """The memory and the descriptors of each role, and its disk space without the logs."""
    sample = Counter()
    for machine in [cluster.server, cluster.laptop, *cluster.workers]:
        for name, process in processes(machine):
            with suppress(OSError, TypeError):
                status = (process / "status").read_text()
                sample[name, "memory"] += int(re.search(r"RssAnon:\s*(\d+)", status)[1]) * 1024
                sample[name, "descriptors"] += len(os.listdir(process / "fd"))

    server = "/var/lib/ziggurat/server"
    for name, shell, directory in [
        ("master", cluster.operator, f"{server}/master"),
        ("storage", cluster.operator, f"{server}/storage"),
        ("worker1", cluster.workers[0].owner, "~"),
        ("laptop", cluster.laptop.root, "/home"),
    ]:
        # Files disappear while `du` runs, so its exit code means nothing.
        used = shell.run(f"du -sxB1 --exclude '*.log*' {directory}").output
        sample[name, "disk"] = int(used.split()[0])
    return sample


def shorten_retention(cluster):
    cluster.servers[cluster.server].terminate()
    cluster.servers[cluster.server].wait()
    for role in ["master", "storage"]:
        path = f"/var/lib/ziggurat/server/{role}/settings.toml"
        cluster.operator.ok(f"sed -i '1i {SETTINGS[role]}' {path}")
    cluster.operator.start("server-again", "zg server run", "ready:")

    machine = cluster.add_machine("worker1")
    worker = cluster.join(machine, f"--cpus {PROJECTS}")
    worker.terminate()
    worker.wait()
    machine.owner.ok(f"sed -i '1i {SETTINGS['worker']}' $(find ~ -name settings.toml)")
    cluster.start_worker(machine, f"--cpus {PROJECTS}")


@pytest.mark.growth
def test_memory_descriptors_and_disk_level_off(start_cluster, pytestconfig):
    jobs = pytestconfig.getoption("jobs")
    cluster = start_cluster(workers=0, rootless=True)
    shorten_retention(cluster)
    people = [cluster.login("ann") for _ in range(PROJECTS)]

    samples = []
    count = jobs // (SAMPLES * PROJECTS)
    for number in range(1, SAMPLES + 1):
        line = f"count={count}\n{EDIT_AND_RUN}"
        loops = [ann.spawn(line, stderr=subprocess.PIPE) for ann in people]
        for loop in loops:
            _, error = loop.communicate()
            assert loop.returncode == 0, error.decode()

        samples.append(measure(cluster))
        figures = [f"{' '.join(key)} {value}" for key, value in sorted(samples[-1].items())]
        print(f"{number * count * PROJECTS} jobs:", ", ".join(figures), flush=True)

    # Logs and caches fill and empty periodically, so compare their peaks.
    growing = []
    for key in samples[-1]:
        before = max(sample[key] for sample in samples[: SAMPLES // 2])
        after = max(sample[key] for sample in samples[SAMPLES // 2 :])
        if after > before * 1.1 + SLACK[key[1]]:
            growing.append(f"{' '.join(key)}: from {before} to {after}")
    assert not growing
