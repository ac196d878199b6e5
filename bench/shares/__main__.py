"""Prints the shares that accounts with endless queues get on Slurm and on Ziggurat.

Each row has a cluster of each kind, with one node of 32 CPUs, 32,000 MiB and two GPUs. The chunks
only sleep, so all clusters run at the same time.
"""

import argparse
import time
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from lab import Cluster
from slurm.clusters import NVIDIA_SMI, real_slurm

# Slurm computes priorities at most once a minute.
HALF_LIFE_MINUTES = 2
MULTIFACTOR = f"""
PriorityType=priority/multifactor
PriorityDecayHalfLife={HALF_LIFE_MINUTES}
PriorityCalcPeriod=1
PriorityWeightFairshare=100000
PriorityFlags=MAX_TRES
AccountingStorageEnforce=associations
AccountingStorageTRES=gres/gpu
PartitionName=fair Nodes=ALL TRESBillingWeights=CPU=2,Mem=0.002,GRES/gpu=32
"""
ACCOUNTS = ["ann", "bob", "cid"]


class Stream(NamedTuple):
    seconds: int
    gpus: int = 0
    cpus: int = 1
    mib: int = 500

    def node_seconds(self, chunks):
        return chunks * self.seconds * max(self.gpus / 2, self.cpus / 32, self.mib / 32_000)


ROWS = {
    "wide": [Stream(24, gpus=2), Stream(3, gpus=1), Stream(3, gpus=1)],
    "long": [Stream(30, gpus=1), Stream(3, gpus=1), Stream(3, gpus=1)],
    "memory": [Stream(20, mib=16_000), Stream(10, cpus=32), Stream(5, cpus=8)],
}


class Slurm:
    def __init__(self, stack, _programs):
        self.user = stack.enter_context(real_slurm(MULTIFACTOR, ACCOUNTS))

    def submit(self, account, stream):
        gpus = f"--gres=gpu:{stream.gpus}" if stream.gpus else ""
        self.user.ok(
            f"touch {account}; sbatch -p fair -A {account} -a 1-999 -c {stream.cpus} {gpus} "
            f"--mem {stream.mib} -o /dev/null --wrap 'sleep {stream.seconds}; echo >> {account}'"
        )

    def finished(self, account):
        return int(self.user.ok(f"wc -l < {account}"))


class Ziggurat:
    def __init__(self, stack, programs):
        cluster = stack.enter_context(Cluster(programs, workers=0))
        cluster.set_timing("half_life_ms", HALF_LIFE_MINUTES * 60_000)

        node = cluster.add_machine("node")
        node.root.write({node.bin / "nvidia-smi": NVIDIA_SMI})
        cluster.join(node, "--cpus 32 --mem 32000M")
        self.users = {account: cluster.login(account) for account in ACCOUNTS}

    def submit(self, account, stream):
        gpus = f"--gpus {stream.gpus}" if stream.gpus else ""
        self.users[account].ok(
            f"zg submit --no-input --array 1-999 --cpus {stream.cpus} {gpus} "
            f"--mem {stream.mib}M -- sleep {stream.seconds}"
        )

    def finished(self, account):
        return self.users[account].json("job info last", "job")["chunks"]["finished"]


def main():
    parser = argparse.ArgumentParser(prog="shares", description=__doc__)
    parser.add_argument("--programs", type=Path, required=True, help="the directory of zg")
    programs = parser.parse_args().programs
    seconds = 10 * HALF_LIFE_MINUTES * 60

    with ExitStack() as stack:
        clusters = [(row, kind(stack, programs)) for row in ROWS for kind in (Slurm, Ziggurat)]
        for row, cluster in clusters:
            for account, stream in zip(ACCOUNTS, ROWS[row], strict=True):
                cluster.submit(account, stream)

        time.sleep(seconds)

        print(f"| streams | scheduler | {' | '.join(ACCOUNTS)} | node used |\n{'|---' * 6}|")
        for row, cluster in clusters:
            streams = zip(ACCOUNTS, ROWS[row], strict=True)
            used = [stream.node_seconds(cluster.finished(account)) for account, stream in streams]
            parts = [amount / sum(used) for amount in used] + [sum(used) / seconds]
            cells = " | ".join(f"{100 * part:.0f} %" for part in parts)
            print(f"| {row} | {type(cluster).__name__} | {cells} |")


main()
