"""A worker on a machine that other people use too."""

import re

import pytest

from lab import Cluster, until
from lab.gpus import SimulatedGpus

SHOW_GPUS = "-- printenv CUDA_VISIBLE_DEVICES"


@pytest.fixture
def cluster(programs):
    with Cluster(programs, workers=0) as cluster:
        yield cluster


def submit(person, options):
    return person.ok(f"zg --quiet submit {options}").strip()


def until_explained(person, job, words):
    """Returns the explanation, once it has these words."""

    def explanation():
        text = person.ok(f"zg explain {job}")
        return words in text and text

    return until(f"explain says '{words}'", explanation)


def until_gpus_used(person, count):
    def gpus_used():
        machine = person.nodes("worker")[0]["machine_use"]
        return machine and machine["gpus_used"]

    until(f"{count} GPUs are in use", lambda: gpus_used() == count)


@pytest.mark.ci
def test_jobs_wait_for_the_gpus_and_the_memory_of_other_people(cluster):
    machine = cluster.add_machine("lab")
    gpus = SimulatedGpus(machine, used=[23_000, 0])
    cluster.join(machine)
    ann = cluster.login("ann")

    ann.ok(f"zg run --gpus 1 {SHOW_GPUS}", "GPU-1\n")
    until_gpus_used(ann, 1)
    assert re.search(r"^lab .*GiB +\d+ +\d+ +2 +1/2 ", ann.ok("zg node list"), re.MULTILINE)
    assert re.search(r"^lab .* 0/2 +\d+ +\d+ +1/2$", ann.ok("zg top"), re.MULTILINE)

    both = submit(ann, "--gpus 2 -- true")
    assert "on worker lab" in until_explained(ann, both, "are using the GPUs")
    gpus.fill([0, 0])
    ann.ok(f"zg wait {both}")

    everything = submit(ann, f"--mem {ann.nodes('worker')[0]['memory_bytes']}B -- true")
    assert "a smaller --mem" in until_explained(ann, everything, "are using the memory")
    ann.ok("zg run --mem 100M -- true")


@pytest.mark.slow
def test_a_share_of_one_gpu_moves_to_the_idle_one_and_survives_a_broken_driver(cluster):
    machine = cluster.add_machine("lab")
    gpus = SimulatedGpus(machine, used=[0, 0])
    worker = cluster.join(machine)
    worker.terminate()
    worker.wait()
    machine.root.ok("sed -i '1i gpu_count = 1' /var/lib/ziggurat/worker/settings.toml")
    cluster.start_worker(machine)
    ann = cluster.login("ann")
    assert ann.nodes("worker")[0]["gpus"] == 1

    gpus.fill([23_000, 0])
    until_gpus_used(ann, 1)
    for name, ending in [("failed", "exit 1"), ("hung", "exec sleep 1000")]:
        marker = machine.bin / name
        gpus.break_driver(f"touch {marker}; {ending}")
        until(f"nvidia-smi has {name}", marker.exists)
        ann.ok(f"zg run --gpus 1 {SHOW_GPUS}", "GPU-1\n")
