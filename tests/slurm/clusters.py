"""Two clusters that look alike: one node with 32 CPUs, 32,000 MiB, two GPUs, the feature `fast` and
two licenses.

Each function is a context that yields the shell of the user `nobody`.
"""

from contextlib import contextmanager

from lab import Cluster, Machine, until
from lab.cluster import OWN_DEVICES

USER = "nobody"

SLURM = """
ClusterName=ziggurat
SlurmctldHost=node(127.0.0.1)
SlurmUser=root
AuthInfo=socket={0}/munge.socket,cred_expire=10
StateSaveLocation={0}/state
SlurmdSpoolDir={0}/spool
SlurmctldPidFile={0}/slurmctld.pid
SlurmdPidFile={0}/slurmd.pid
FirstJobId=1000
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
SelectType=select/cons_tres
SelectTypeParameters=CR_Core_Memory
DefMemPerCPU=500
MpiDefault=none
ReturnToService=2
JobAcctGatherType=jobacct_gather/linux
AccountingStorageType=accounting_storage/slurmdbd
AccountingStorageHost=127.0.0.1
AccountingStoragePass={0}/munge.socket
AccountingStoreFlags=job_comment
SlurmdParameters=config_overrides
SchedulerParameters=batch_sched_delay=0,sched_interval=1
GresTypes=gpu
Licenses=matlab:2
NodeName=node NodeAddr=127.0.0.1 CPUs=32 RealMemory=32000 Features=fast Gres=gpu:2 State=UNKNOWN
PartitionName=main Nodes=ALL Default=YES MaxTime=INFINITE State=UP
PartitionName=short Nodes=ALL MaxTime=INFINITE State=UP
"""
ACCOUNTING = """
AuthInfo=socket={0}/munge.socket
DbdHost=node
DbdAddr=127.0.0.1
SlurmUser=root
PidFile={0}/slurmdbd.pid
StorageType=accounting_storage/mysql
StorageHost=127.0.0.1
StorageUser=root
"""
NVIDIA_SMI = """#!/bin/sh
for n in 0 1; do
  printf 'GPU 0:%s\\n  Product Name : A100\\n  GPU UUID : GPU-%s\\n  Minor Number : %s\\n' \\
    $n $n $n
done
"""


@contextmanager
def real_slurm(more_settings="", accounts=("lab",)):
    with Machine("node", parent="/tmp", is_bare=True) as node:
        root = node.root
        settings = str(root.home / "slurm.conf")
        root.variables["SLURM_CONF"] = settings
        root.profile = "set -e; "

        root.write(
            {
                "slurm.conf": SLURM.format(root.home) + more_settings,
                "slurmdbd.conf": ACCOUNTING.format(root.home),
                "gres.conf": f"Name=gpu File={root.home}/gpu[0-1] Flags=nvidia_gpu_env\n",
            }
        )
        root.ok("mkdir state spool; chmod 600 slurmdbd.conf; mknod gpu0 c 1 3; mknod gpu1 c 1 5")
        # Slurm and Open MPI need an address besides 127.0.0.1.
        root.ok("ip link add one up type veth peer name two; ip link set two up")
        root.ok("ip address add 10.77.0.1/24 dev one")

        root.ok("mungekey --create --keyfile munge.key")
        root.start(
            "munge",
            "munged --foreground --force --key-file munge.key --socket $PWD/munge.socket "
            "--pid-file munge.pid --seed-file seed",
        )
        until("munge listens", (root.home / "munge.socket").exists)

        start_accounting(root, ",".join(accounts))
        root.start("slurmctld", "slurmctld -D")
        root.start("slurmd", "slurmd -D")
        until("the node is idle", lambda: "idle" in root.run("sinfo -h -o %t").output.split())
        yield node.shell("home", USER, SLURM_CONF=settings)


def start_accounting(root, accounts):
    options = "--no-defaults --user=root --datadir=$PWD/database"
    root.ok(f"mariadb-install-db {options}")
    root.start(
        "database",
        f"mariadbd {options} --socket=$PWD/db.socket --bind-address=127.0.0.1 --skip-grant-tables",
        "ready for connections",
    )

    root.start("slurmdbd", "slurmdbd -D")
    until("slurmdbd answers", lambda: root.run("sacctmgr -i add cluster ziggurat").code == 0)
    root.ok("sacctmgr -i add qos high")
    root.ok(f"sacctmgr -i add account {USER},{accounts} qos=normal,high")
    root.ok(f"sacctmgr -i add user {USER} account={USER},{accounts} defaultaccount={USER}")


@contextmanager
def ziggurat(programs):
    with Cluster(programs, workers=0) as cluster:
        # Slurm's commands expect a shared home.
        node = cluster.add_machine("node", sees=[cluster.laptop])
        node.root.write({node.bin / "nvidia-smi": NVIDIA_SMI})
        node.root.ok(f"{OWN_DEVICES} && cp -a /dev/null /dev/nvidia0 && cp -a /dev/nvidia{{0,1}}")
        cluster.join(node, "--cpus 32 --mem 32000M --label fast=yes --resource matlab=2")

        # The answers were recorded on one machine.
        cluster.laptop.root.ok("hostname node")
        user = cluster.login(USER)
        cluster.operator.ok(f"zg user set-unix-user {USER} {USER}:{user.user_id}")
        user.ok("zg slurm ~/slurm")
        user.variables["PATH"] = f"{user.home}/slurm:{user.variables['PATH']}"
        yield user
