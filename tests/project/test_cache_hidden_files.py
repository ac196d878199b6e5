"""A cached chunk reads the worker's directories through the mount, and gains no access by that."""

import pytest

from lab import KINDS, Cluster
from lab.runs import RANDOM, Runs
from lab.shell import kill_group

pytestmark = [pytest.mark.slow, pytest.mark.kinds("rootless", "root")]

# Keeps exchanging two paths atomically.
SWAP = """import ctypes, sys, time
while True:
    ctypes.CDLL(None).renameat2(-100, sys.argv[1].encode(), -100, sys.argv[2].encode(), 2)
    time.sleep(0.001)
"""


@pytest.fixture(scope="module")
def cluster(programs, kind):
    """The worker sees the laptop's homes, and has its own directory in /scratch."""
    with Cluster(programs, workers=0, **KINDS[kind] | {"homes": "/home"}) as cluster:
        machine = cluster.add_machine("worker1", sees=[cluster.laptop])
        cluster.join(machine, "--dir /scratch/worker")
        yield cluster


def test_a_cached_chunk_cannot_read_what_a_sandbox_hides(ann, cluster):
    (machine,) = cluster.workers
    machine.root.ok(
        "umask 0; cd /scratch; echo SECRET | tee worker/key closed /tmp/key; "
        "chmod 755 worker; chmod 600 closed; ln -s worker/key link; echo open > open"
    )
    ann.write({"../.ssh/id": "SECRET\n", ".zgignore": "notes\n", "notes": "SECRET\n"})
    ann.ok("chmod 700 ~")
    paths = '/scratch/{worker/key,link,closed,open} /tmp/key ~/.ssh/id "$PWD/notes"'
    read = f'for path in {paths}; do cat "$path" "/zg/machine$path"; done'
    ann.write({"read.sh": f"{read}; ls -A /scratch/worker; true"})

    for options in ["", "--param path=/scratch", "--param path=/scratch/worker/key"]:
        ann.ok(f"zg run --cache {options} -- bash read.sh", "open\nopen\n")


def test_a_named_file_that_becomes_a_symlink_is_not_mounted(ann, cluster):
    (machine,) = cluster.workers
    machine.root.ok(
        "umask 0; mkdir /scratch/w; cd /scratch/w; "
        "echo SECRET > /tmp/key; echo open > x; ln -s /tmp/key y"
    )
    table = "--param f=/scratch/w/x --param n=$(seq -s, 100)"

    swapper = machine.root.spawn(f"python3 -c '{SWAP}' /scratch/w/x /scratch/w/y")
    try:
        output = ann.run(f"zg run --cache {table} --shell 'cat {{f}}; true'").output
    finally:
        kill_group(swapper)

    assert "open" in output and "SECRET" not in output


@pytest.mark.parametrize("options", ["", "--no-input"])
def test_what_a_sandbox_hides_is_not_compared(ann, cluster, options):
    (machine,) = cluster.workers
    machine.root.ok(
        "umask 0; mkdir -p /scratch/probe /tmp/private; cd /scratch/probe; chmod 755 ../worker; "
        "touch ../worker/a /tmp/private/a; ln -sfn /tmp/private tmp; ln -sfn ../worker worker"
    )
    paths = "/scratch/worker/a,/scratch/probe/tmp/a,/scratch/probe"
    line = f"zg run --cache {options} --param path={paths} -- {RANDOM}"
    runs = Runs(ann)
    runs.expect(3, line)

    machine.root.ok("umask 0; echo 1 | tee -a {/scratch/worker,/tmp/private}/{a,a.secret}")

    runs.expect(0, line)


@pytest.mark.kinds("rootless")
def test_the_caches_in_a_shared_home_are_discarded(ann):
    script = "mkdir -p ~/.cache/tool ~/lib/__pycache__; touch ~/.cache/tool/a ~/.history"
    ann.ok("mkdir ~/lib")

    ann.ok(f"zg run --cache --shell '{script}'")

    ann.ok("test ! -e ~/.cache/tool -a ! -e ~/.history -a ! -e ~/lib/__pycache__")
    ann.fails("zg run --cache --shell 'touch ~/lib/.new'", "lib/.new", "leave out --cache")
