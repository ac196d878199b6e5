"""A chunk with `--nodes` runs on machines without a shared file system, and ends on all of them."""

import shutil

import pytest

from lab import Cluster, require_programs, until
from lab.cluster import KINDS
from lab.software import REPOSITORY

RUN = "zg run --nodes 2 --get ."
SUM = r"""#include <mpi.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>
int main() {
  int rank, sum;
  MPI_Init(0, 0);
  MPI_Comm_rank(MPI_COMM_WORLD, &rank);
  MPI_Allreduce(&rank, &sum, 1, MPI_INT, MPI_SUM, MPI_COMM_WORLD);
  printf("rank %d, sum %d, member %s\n", rank, sum, getenv("ZG_NODE_RANK"));
  // Over TCP, Debian's MPICH often hangs if it ends right after a message.
  usleep(500000);
  return MPI_Finalize();
}
"""
PACKAGES = "python=3.11 openmpi=5 mpi4py pytorch-cpu distributed ray-core>=2.52 pyspark openjdk=17"


@pytest.fixture(scope="module")
def cluster(programs):
    with Cluster(programs, rootless=True) as cluster:
        for worker in cluster.workers:
            worker.root.ok("ip link add docker0 up type bridge")
            worker.root.ok("ip address add 172.17.0.1/16 dev docker0")
        yield cluster


def run(ann, script, options=""):
    ann.write({"job.sh": f"#!/bin/bash\n{script}\n"})
    return ann.run(f"{RUN} {options} ./job.sh")


def submit(ann, script, options, ready):
    """Returns the job when its output has the word `ready` this many times."""
    ann.write({"job.sh": f"#!/bin/bash\n{script}\n"})
    job = ann.ok(f"zg -q submit --nodes 2 {options} ./job.sh").strip()
    until("it is ready", lambda: ann.run(f"zg logs {job}").output.count("ready") == ready)
    return job


def test_members_know_each_other(cluster, ann):
    first, second = (worker.address for worker in cluster.workers)
    line = "echo $ZG_NODE_RANK of $ZG_NODES $ZG_HEAD_ADDRESS $(getent hosts $ZG_HOSTS)"
    hosts = f"{first} {first} worker1 {second} worker2"
    ann.ok(f"{RUN} --on-each sh -c '{line}' | sort", f"0 of 2 {hosts}\n1 of 2 {hosts}\n")


def test_zg_on_acts_like_ssh(ann):
    ann.write({"sub/file": "in sub\n"})
    script = """
        export WORD='a  b'; cd sub
        zg on worker2 'echo "$WORD" $ZG_NODE_RANK $(hostname); cat file; exit 7'; echo $?
        seq 500000 | zg on 1 cat | cmp - <(seq 500000) && echo same
        zg on worker3 true; echo $?
        zg on 1 yes | head -1
        env | grep -c ZG_ROSTER"""
    ended = run(ann, script)
    assert ended.output == "a  b 1 worker2\nin sub\n7\nsame\n255\ny\n0\n", ended
    assert "Its members are: worker1 worker2" in ended.error


@pytest.mark.ci
def test_zg_on_leaves_the_list_of_a_loop_alone(ann):
    loop = "while read n; do zg on 1 echo $n; done"
    ended = run(ann, f"seq 2 | {loop}; seq 3 4 > /tmp/list; {loop} < /tmp/list")
    assert ended.output.split() == ["1", "2", "3", "4"], ended


def test_members_share_their_files(ann):
    script = "mkdir d; echo 0 > d/all; zg on 1 'echo 1 >> d/all; cp d/all copy'; cat copy"
    assert run(ann, script).output == "0\n1\n"
    ann.ok("cat d/all copy", "0\n1\n0\n1\n")


@pytest.mark.ci
def test_long_lines_of_members_stay_whole(ann):
    script = "for n in $(seq 20); do printf %0200000d 0 | tr 0 $ZG_NODE_RANK; echo; done"
    ann.ok(f"{RUN} --on-each sh -c '{script}' | sort | uniq | wc -c", "400002\n")


@pytest.mark.slow
def test_any_member_may_have_a_declared_output(ann):
    ann.ok(f"{RUN} --output big zg on 1 'seq 1000000 > big; touch other'")
    ann.ok("seq 1000000 | cmp - big && ls", "big\n")
    ann.fails(f"{RUN} --output missing true", "no output matches 'missing'")


def test_with_on_each_all_must_succeed(ann):
    ended = run(ann, "[ $ZG_NODE_RANK = 1 ] && exit 3; sleep 600", "--on-each")
    assert ended.code == 3 and "member 1 on worker2 has failed" in ended.error, ended


def test_only_member_0_gets_piped_input(ann):
    ann.ok(f"seq 3 | {RUN} wc -l", "3\n")
    ann.fails(f"seq 3 | {RUN} --on-each wc -l", "add --stdin -")
    ann.ok(f"seq 3 | {RUN} --on-each --stdin - wc -l", "3\n3\n")


@pytest.mark.slow
def test_an_array_of_gangs(ann):
    line = (
        "zg run --nodes 2 --array 1-40 --cpus 0.5 zg on 1 'echo $ZG_CHUNK.$ZG_NODE_RANK' | sort -n"
    )
    ann.ok(line, "".join(f"{number}.1\n" for number in range(1, 41)))


def test_a_cancel_ends_all_members(cluster, ann):
    job = submit(ann, "zg on 1 'setsid sleep 617 & echo ready; wait'", "", ready=1)
    cluster.workers[1].root.ok("pgrep -fx 'sleep 617'")
    ann.run(f"zg cancel {job}; zg wait {job}")
    cluster.workers[1].root.fails("pgrep -fx 'sleep 617'")


@pytest.mark.slow
@pytest.mark.parametrize("library", ["openmpi", "mpich"])
def test_mpirun_needs_no_options(ann, library):
    require_programs(f"mpicc.{library}", f"mpirun.{library}")
    ann.write({"sum.c": SUM})
    expected = "".join(f"rank {rank}, sum 6, member {rank // 2}\n" for rank in range(4))
    line = f"mpicc.{library} sum.c -o sum && mpirun.{library} ./sum"
    ann.ok(f"{RUN} --cpus 2 --shell '{line}' | sort", expected)

    # Our hint is part of a help text, which Open MPI 4 sometimes loses on the way to its daemon.
    for _ in range(5):
        unconnected = ann.run(f"{RUN} --on-each ./sum")
        assert unconnected.code != 0 and not unconnected.output, unconnected
        if "--on-each" in unconnected.error or "show_help.c" not in unconnected.error:
            break
    assert "--on-each" in unconnected.error, unconnected


def test_refusals_name_their_reasons(ann):
    ann.fails("zg run --nodes 3 true", "needs 3 workers at once, but only 2")
    ann.fails("zg run --nodes 0 true", "from 1 to 128")
    ann.fails("zg run --on-each true", "--on-each needs --nodes")
    ann.fails("zg on 1 true", "only inside a job with --nodes")
    for option in ["--cache", "--redundancy 2"]:
        ann.fails(f"{RUN} {option} true", f"--nodes cannot be used with {option.split()[0]}")


@pytest.mark.ci
def test_the_loss_of_a_member_is_no_failure_of_the_program(start_cluster):
    cluster = start_cluster(workers=1)
    second = cluster.join(cluster.add_machine("worker2"), "--cpus 1")
    ann = cluster.login("ann")
    script = """
        zg on 1 'hostname; [ $ZG_ATTEMPT = 2 ] || { echo ready; sleep 600; }'"""
    job = submit(ann, script, "", ready=1)

    second.kill()
    cluster.join(cluster.add_machine("worker3"), "--cpus 1")
    ann.ok(f"zg wait {job} > /dev/null && zg logs {job}", "worker3\n")


@pytest.mark.slow
def test_members_without_sandboxes_need_a_shared_directory(start_cluster):
    cluster = start_cluster(**KINDS["bare"])
    ann = cluster.login("ann")
    ann.fails("zg run --nodes 2 true", "--cwd")

    script = "for host in $ZG_HOSTS; do zg on $host echo $host; done"
    addresses = "".join(f"{worker.address}\n" for worker in cluster.workers)
    ann.ok(f"zg run --nodes 2 --cwd /tmp --shell '{script}'", addresses)


@pytest.fixture(scope="module")
def scientist(cluster):
    """A user who has the examples, and their software in her home."""
    ann = cluster.login("ann")
    prefix = ann.home / "envs/nodes"
    ann.install("micromamba", "create", "-qy", "-p", prefix, "-c", "conda-forge", *PACKAGES.split())
    ann.activate(prefix)
    ann.variables["CONDA_PREFIX"] = str(prefix)
    # The first job sends 3 GiB.
    ann.timeout = 1200

    shutil.copytree(REPOSITORY / "examples/nodes", ann.directory, dirs_exist_ok=True)
    ann.give(ann.directory)
    return ann


@pytest.mark.tools
@pytest.mark.parametrize("name", ["mpi", "torchrun", "dask", "ray", "spark"])
def test_an_example_has_the_result_of_one_machine(scientist, name):
    line = (scientist.directory / f"{name}.sh").read_text().splitlines()[1].removeprefix("# ")
    for nodes in [1, 2]:
        printed = scientist.ok(line.replace("--nodes 2", f"--nodes {nodes}"))
        assert printed.endswith(f"sum of squares: 332833500\nmachines: {nodes}\n"), printed
