"""Two clusters that look alike: two licenses, and nodes that each have 32 CPUs, 32,000 MiB, two
GPUs and the feature `fast`.

`real_slurm` and `ziggurat` take the names of the nodes. Each is a context that yields the shell of
the user `nobody`, whose home all nodes share.
"""

import subprocess
from contextlib import ExitStack, contextmanager

from lab import Cluster, Machine, require_programs, require_root, until
from lab.cluster import OWN_DEVICES, SUBNET

USER = "nobody"
ONE_NODE = ("node",)
TWO_NODES = ("node1", "node2")

# Each node has its own /run and /dev/shm.
SLURM = """
ClusterName=ziggurat
SlurmctldHost={head}
SlurmUser=root
AuthInfo=socket=/run/munge.socket,cred_expire=10
StateSaveLocation={home}/state
SlurmdSpoolDir=/run/spool
TmpFS=/dev/shm
SlurmctldPidFile={home}/slurmctld.pid
SlurmdPidFile=/run/slurmd.pid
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
AccountingStorageHost={head}
AccountingStoragePass=/run/munge.socket
AccountingStoreFlags=job_comment
SlurmdParameters=config_overrides
SchedulerParameters=batch_sched_delay=0,sched_interval=1
GresTypes=gpu
Licenses=matlab:2
NodeName={nodes} CPUs=32 RealMemory=32000 Features=fast Gres=gpu:2 State=UNKNOWN
PartitionName=main Nodes=ALL Default=YES MaxTime=INFINITE State=UP
PartitionName=short Nodes=ALL MaxTime=INFINITE State=UP
"""
ACCOUNTING = """
AuthInfo=socket=/run/munge.socket
DbdHost={head}
DbdAddr=127.0.0.1
SlurmUser=root
PidFile={home}/slurmdbd.pid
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
def real_slurm(more_settings="", accounts=("lab",), names=ONE_NODE):
    require_root()
    require_programs("slurmctld", "slurmd", "slurmdbd", "munged", "mariadbd")

    with ExitStack() as cleanup:
        nodes = [
            cleanup.enter_context(Machine(name, parent="/tmp", is_bare=True)) for name in names
        ]
        head = nodes[0]
        root = head.root
        settings = str(root.home / "slurm.conf")
        for node in nodes:
            node.root.variables["SLURM_CONF"] = settings
            node.root.profile = "set -e; "
            node.root.ok("mkdir /run/spool; mount -t tmpfs shm /dev/shm")
        connect(nodes)

        values = {"home": root.home, "head": head.name, "nodes": ",".join(names)}
        root.write(
            {
                "slurm.conf": SLURM.format(**values) + more_settings,
                "slurmdbd.conf": ACCOUNTING.format(**values),
                "cgroup.conf": "CgroupPlugin=cgroup/v1\n",
                "gres.conf": f"Name=gpu File={root.home}/gpu[0-1] Flags=nvidia_gpu_env\n",
            }
        )
        root.ok("mkdir state; chmod 600 slurmdbd.conf; mknod gpu0 c 1 3; mknod gpu1 c 1 5")

        root.ok("mungekey --create --keyfile munge.key")
        for node in nodes:
            start_munge(node, root.home / "munge.key")

        start_accounting(root, ",".join(accounts))
        root.start("slurmctld", "slurmctld -D")
        for node in nodes:
            node.root.start("slurmd", "slurmd -D")
        until("all nodes are idle", lambda: root.run("sinfo -h -o %t").output == "idle\n")
        yield head.shell("home", USER, SLURM_CONF=settings)


def connect(nodes):
    """Connects the nodes to a bridge on the first one, and makes their names resolve."""
    head = nodes[0]
    head.root.ok("ip link add switch up type bridge")

    hosts = "127.0.0.1 localhost\n"
    for number, node in enumerate(nodes, 1):
        cable = f"port{number} up master switch type veth peer name eth0 netns {node.pid}"
        with head.network():
            subprocess.run(["ip", "link", "add", *cable.split()], check=True)
        node.root.ok(f"ip address add {SUBNET}.{number}/24 dev eth0; ip link set eth0 up")
        hosts += f"{SUBNET}.{number} {node.name}\n"
    # Otherwise the bridge would also answer ARP requests for the first node.
    head.root.ok("ip link set switch arp off")

    for node in nodes:
        node.root.write({"hosts": hosts})
        node.root.ok("mount --bind hosts /etc/hosts")


def start_munge(node, key):
    node.root.start(
        "munge",
        f"munged --foreground --force --key-file {key} --socket /run/munge.socket "
        "--pid-file munge.pid --seed-file seed",
    )
    until("munge listens", node.file("/run/munge.socket").exists)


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
def ziggurat(programs, names=ONE_NODE):
    # The GPUs are device files.
    require_root()

    with Cluster(programs, workers=0) as cluster:
        # The machines cannot resolve each other's names. Within a job, Ziggurat must provide them.
        for name in names:
            node = cluster.add_machine(name, sees=[cluster.laptop])
            node.root.write({node.bin / "nvidia-smi": NVIDIA_SMI})
            node.root.ok(OWN_DEVICES)
            node.root.ok("cp -a /dev/null /dev/nvidia0 && cp -a /dev/nvidia{0,1}")
            licenses = "--resource matlab=2" if name == names[0] else ""
            cluster.join(node, f"--cpus 32 --mem 32000M --label fast=yes {licenses}")

        # The answers were recorded on the first node.
        cluster.laptop.root.ok(f"hostname {names[0]}")
        yield slurm_user(cluster, USER)


@contextmanager
def rootless_ziggurat(programs, names):
    """Yields the shell of Ann, who runs the workers. They have only CPUs and memory."""
    with Cluster(programs, workers=0, rootless=True) as cluster:
        for name in names:
            cluster.join(cluster.add_machine(name, sees=[cluster.laptop]), "--cpus 32 --mem 32000M")
        yield slurm_user(cluster, "ann")


def slurm_user(cluster, name):
    user = cluster.login(name)
    cluster.operator.ok(f"zg user set-unix-user {name} {name}:{user.user_id}")
    user.ok("zg slurm ~/slurm")
    user.variables["PATH"] = f"{user.home}/slurm:{user.variables['PATH']}"
    return user
