"""A worker in a job of a real Slurm records no half result, however Slurm stops it."""

from pathlib import Path

import pytest

from clusters import USER, real_slurm
from lab import until
from lab.shutdowns import check_no_half_results
from lab.software import copy_programs

pytestmark = pytest.mark.real_slurm

STOPS = [f"scancel --user {USER}", f"scancel --user {USER} --full --signal TERM"]


@pytest.mark.parametrize("launcher", ["exec", "srun"])
@pytest.mark.parametrize("tracker", ["cgroup", "linuxproc", "pgid"])
def test_no_stop_leaves_a_half_result(programs, tracker, launcher):
    if tracker == "cgroup" and not Path("/sys/fs/cgroup/freezer").exists():
        pytest.skip("with cgroup v2, Slurm needs a systemd")

    with real_slurm(f"ProctrackType=proctrack/{tracker}\n") as user:
        copy_programs(programs, user.machine.bin)
        user.start("server", "zg server init", "ready:")
        user.ok("zg invite worker --uses 99")

        def start():
            until("the last job has ended", lambda: user.ok("squeue --noheader") == "")
            user.ok(f"sbatch -c 2 --mem 2G --wrap '{launcher} zg join worker.invitation'")

        check_no_half_results(user, user.machine.root, USER, start, 3 * STOPS)
