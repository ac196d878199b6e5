"""Two clusters that look alike: one node with 32 CPUs, 32,000 MiB, two GPUs, the feature `fast` and two licenses.

Each function returns the variables with which the user reaches the cluster. The processes end with the namespace.
"""

import os
import shutil
import subprocess
import time

USER, USER_ID = "nobody", 65534
PATH = "/usr/bin:/bin:/usr/sbin:/sbin"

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
for n in 0 1; do printf 'GPU 0:%s\\n  Product Name : A100\\n  GPU UUID : GPU-%s\\n  Minor Number : %s\\n' $n $n $n; done
"""


class Shell:
    def __init__(self, directory, variables, **options):
        self.directory, self.options = directory, {"cwd": directory, "env": variables, **options}

    def run(self, script):
        subprocess.run(["bash", "-ec", script], check=True, stdout=subprocess.DEVNULL, **self.options)

    def start(self, name, line):
        with open(self.directory / f"{name}.log", "w") as log:
            subprocess.Popen(["bash", "-c", f"exec {line}"], stdout=log, stderr=log, **self.options)

    def until(self, line):
        deadline = time.monotonic() + 120
        while subprocess.run(["bash", "-c", line], capture_output=True, **self.options).returncode:
            assert time.monotonic() < deadline, f"waited too long until `{line}` in {self.directory}"
            time.sleep(0.3)


def person(folder, path, **variables):
    home = folder / "home"
    home.mkdir()
    os.chown(home, USER_ID, USER_ID)
    return {"HOME": str(home), "USER": USER, "LANG": "C.UTF-8", "PATH": path, **variables}


def start_slurm(folder):
    (folder / "slurm.conf").write_text(SLURM.format(folder))
    (folder / "slurmdbd.conf").write_text(ACCOUNTING.format(folder))
    (folder / "gres.conf").write_text(f"Name=gpu File={folder}/gpu[0-1] Flags=nvidia_gpu_env\n")
    variables = person(folder, PATH, SLURM_CONF=str(folder / "slurm.conf"))
    root = Shell(folder, variables)
    root.run("""mkdir state spool; chmod 600 slurmdbd.conf
        mknod gpu0 c 1 3; mknod gpu1 c 1 5; mungekey --create --keyfile munge.key
        mariadb-install-db --no-defaults --user=root --datadir=$PWD/database 2> install.log""")
    root.start("munge", "munged --foreground --force --key-file munge.key --socket $PWD/munge.socket --pid-file munge.pid --seed-file seed")
    root.start("database", "mariadbd --no-defaults --user=root --datadir=$PWD/database --socket=$PWD/database.socket "
                           "--bind-address=127.0.0.1 --skip-grant-tables")
    root.until("test -e munge.socket && mariadb-admin --socket=database.socket ping")
    root.start("slurmdbd", "slurmdbd -D")
    root.until("sacctmgr -i add cluster ziggurat")
    root.run(f"sacctmgr -i add qos high; sacctmgr -i add account {USER},lab qos=normal,high; "
             f"sacctmgr -i add user {USER} account={USER},lab defaultaccount={USER}")
    root.start("slurmctld", "slurmctld -D")
    root.start("slurmd", "slurmd -D")
    root.until("sinfo --noheader --format %t | grep -x idle")
    return variables


def start_ziggurat(folder, programs):
    (folder / "bin").mkdir()
    for program in programs.glob("zg*"):
        if program.is_file() and os.access(program, os.X_OK):
            shutil.copy(program, folder / "bin")
    (folder / "bin/nvidia-smi").write_text(NVIDIA_SMI)
    (folder / "bin/nvidia-smi").chmod(0o755)
    variables = person(folder, f"{folder}/home/slurm:{folder}/bin:{PATH}")
    root = Shell(folder, {"HOME": str(folder), "PATH": f"{folder}/bin:{PATH}"})
    root.start("server", "zg server init --dir server --address 127.0.0.1")
    root.until("grep ready: server.log")
    root.run(f"zg invite worker; zg user add {USER}; zg user set-unix-user {USER} {USER}:{USER_ID}; chown {USER} {USER}.invitation")
    root.start("worker", "zg join worker.invitation --dir worker --name node --cpus 32 --mem 32000M "
                         "--label fast=yes --resource matlab=2")
    Shell(folder / "home", variables, user=USER_ID, group=USER_ID, extra_groups=[]).run(f"zg login ../{USER}.invitation; zg slurm slurm")
    root.until("zg run -- true")
    return variables
