"""An ordinary user gets workers from a real Slurm, whose allocations time out, are canceled and are
killed.
"""

import pytest

from lab import stop, until

pytestmark = pytest.mark.packages

SETTINGS = """
ClusterName=test
SlurmctldHost=node(127.0.0.1)
SlurmUser=root
AuthInfo=socket={0}/munge.socket
StateSaveLocation={0}/state
SlurmdSpoolDir={0}/spool
SlurmctldPidFile={0}/slurmctld.pid
SlurmdPidFile={0}/slurmd.pid
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
SelectType=select/cons_tres
SelectTypeParameters=CR_Core_Memory
MpiDefault=none
ReturnToService=2
SlurmdParameters=config_overrides
SchedulerParameters=batch_sched_delay=0,sched_interval=2
NodeName=node NodeAddr=127.0.0.1 CPUs=8 RealMemory=8000 State=UNKNOWN
PartitionName=short Nodes=ALL Default=YES MaxTime=INFINITE State=UP
"""
ALLOC = "zg alloc slurm --cpus 4 --mem 1G --time-limit 1m --max 4 --idle 10s --interval 2s -- -p"


def start_slurm(site):
    # Slurm finds no address unless the machine has one besides 127.0.0.1.
    site.root.ok("hostname node; ip address add 10.77.0.1/32 dev lo")
    settings = site.directory / "slurm.conf"
    root = site.shell("slurm", SLURM_CONF=str(settings))
    settings.write_text(SETTINGS.format(root.home))

    root.ok("mkdir state spool; mungekey --create --keyfile munge.key")
    root.start(
        "munge",
        "munged --foreground --force --key-file munge.key --socket $PWD/munge.socket "
        "--pid-file munge.pid --seed-file seed",
    )
    until("munge listens", (root.home / "munge.socket").exists)
    root.start("slurmctld", "slurmctld -D")
    root.start("slurmd", "slurmd -D")
    until("the node is idle", lambda: root.run("sinfo --noheader --format %t").output == "idle\n")
    return settings


def test_workers_come_and_go_in_slurm(site):
    user = site.shell(
        "user", "nobody", SLURM_CONF=str(start_slurm(site)), TMPDIR=str(site.directory / "user/tmp")
    )
    user.ok("mkdir tmp")
    server = user.start("server", "zg server init --dir server")
    until("the server is ready", lambda: "ready:" in user.log("server"))
    stop(server)
    with open(user.home / "server/master/settings.toml", "a") as settings:
        settings.write("[timings]\nephemeral_silence_ms = 20000\n")
    user.start("server", "zg server run --dir server")

    workers_by_hand(user)
    allocations(user)


def queue(user, state="all"):
    """The ids of the allocations that have not ended."""
    return user.ok(
        "squeue --noheader --format %i "
        f"--states {'pending,running,completing' if state == 'all' else state}"
    ).split()


def workers_by_hand(user):
    user.ok("zg invite worker --uses 2")
    submit = (
        "sbatch --parsable -c 1 --mem 500 -t 1 --wrap 'exec zg join worker.invitation --idle 15s'"
    )
    jobs = [user.ok(submit).strip() for _ in range(2)]
    until("both run on the one node", lambda: len(user.nodes("worker")) == 2)
    offers = {(node["name"], node["cpus"], node["memory_bytes"]) for node in user.nodes("worker")}
    assert offers == {(f"node-{job}", 1, 500 << 20) for job in jobs}, offers
    user.fails("zg run --time-limit 1h -- true", "left before its end")
    assert (
        user.ok("echo data >input; zg run --time-limit 20s --input input -- cat input") == "data\n"
    )
    until("both have left", lambda: not queue(user) and not user.nodes("worker", None), seconds=45)


def allocations(user):
    # If this user cannot mount files, `zg submit` cannot know it before there is an allocator.
    user.ok(
        "mkdir job; cp input job; cd job; zg submit --copy --name work --array 1-2000 "
        "--shell 'sleep 0.4; test -s input && echo $ZG_CHUNK'"
    )
    wrong = user.start("wrong", f"{ALLOC} nowhere")
    until("it has failed twice", lambda: user.log("wrong").count("invalid partition") == 2)
    stop(wrong)

    allocator = user.start("alloc", f"{ALLOC} short")
    until(
        "two run and two are queued",
        lambda: len(user.nodes("worker")) == 2 and len(queue(user, "pending")) == 2,
    )
    until(
        "explain says so",
        lambda: "2 allocations are queued in slurm" in user.ok("zg job explain work"),
    )
    known = queue(user)
    allocator.kill()
    allocator = user.start("alloc", f"{ALLOC} short")
    until("it has found its workers", lambda: user.log("alloc").count("runs the worker") >= 4)
    assert queue(user) == known

    def disturb(how):
        """Ends a worker that runs chunks, and waits for its successor."""

        # An allocation that comes and goes between two polls counts as failed.
        def is_busy(node):
            return node["chunks_running"] and f"the worker {node['name']}\n" in user.log("alloc")

        victim = until("a worker is busy", lambda: list(filter(is_busy, user.nodes("worker"))))[0]
        how(victim)

        def others():
            return [node for node in user.nodes("worker") if node["name"] != victim["name"]]

        until("it is replaced", lambda: len(others()) == 2)

    disturb(lambda node: user.ok(f"scancel {node['name'].removeprefix('node-')}"))
    disturb(
        lambda node: user.ok(f"scancel --full --signal=KILL {node['name'].removeprefix('node-')}")
    )
    disturb(lambda node: user.ok(f"kill -KILL {node['pid']}"))

    repeated = user.expect_once_each("work", 2000)
    until(
        "no node or allocation is left", lambda: not queue(user) and not user.nodes("worker", None)
    )
    stop(allocator)

    logs = user.log("alloc")
    assert repeated > 0 and "before its worker registered" not in logs, logs
    assert [key["role"] for key in user.json("key list", "keys")].count("worker") == 0
    ends = user.ok(
        "scontrol --oneliner show jobs | grep -c 'JobState=COMPLETED.*RunTime=00:00:5[0-9]'"
    )
    print(
        f"slurm: {logs.count('submitted')} allocations, {ends.strip()} reached their end, "
        f"{repeated} chunks ran again"
    )
