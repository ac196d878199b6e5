"""Our Python packages and unmodified tools from PyPI, used by an ordinary user.

These tests keep `zg dev`. Half of them need the gateway, which a user cannot reach from another
machine yet, and the jobs of Dask and Parsl connect back to their client over loopback.
"""

from pathlib import Path

import pytest

from cases import CASES
from lab import DevCluster, Machine, copy_venv
from lab.shell import kill_group
from lab.software import copy_tree

pytestmark = pytest.mark.tools


@pytest.fixture(scope="module")
def ann(programs):
    with Machine("tools", programs) as machine:
        dev = DevCluster(machine, "--workers 3 --cpus 2 --phase 2")
        ann = dev.login("ann", machine.shell("home", "ann"))
        dev.operator.ok(f"zg user set-unix-user ann ann:{ann.user_id}")

        copy_tree(Path(__file__).parent, machine.directory / "tools")
        ann.activate(copy_venv(machine.directory / "venv"))
        machine.root.ok("zg slurm /usr/local/bin")
        ann.variables |= {"ZG_URL": dev.url, "ZG_TOKEN": ann.ok("zg token new").strip()}
        yield ann


@pytest.mark.parametrize("name", [case.__name__ for case in CASES])
def test_a_tool_computes_on_the_cluster(ann, name):
    process = ann.start(name, f"python ../tools/cases.py {name}")
    try:
        assert process.wait(ann.timeout) == 0, ann.log(name)[-5000:]
    finally:
        # Some tools leave processes behind.
        kill_group(process)
