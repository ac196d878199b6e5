"""Times 10,000 calls of one millisecond each, alternately on Ziggurat and on Dask, using this machine's CPUs.

Start a cluster with `zg dev --workers N`, N being the number of CPUs, and set ZG_URL and ZG_TOKEN. Needs `distributed`.
"""

import os
import statistics
import time

from distributed import Client, LocalCluster

from ziggurat import Executor

CALLS = 10_000
ROUNDS = 5


def work(number):
    end = time.perf_counter() + 0.001
    while time.perf_counter() < end:
        pass
    return number


def seconds(run):
    begin = time.perf_counter()
    assert sum(run()) == CALLS * (CALLS - 1) // 2
    return time.perf_counter() - begin


if __name__ == "__main__":
    with LocalCluster(n_workers=os.cpu_count(), threads_per_worker=1) as cluster, Client(cluster) as dask:
        with Executor() as executor:
            ratios = []
            for _ in range(ROUNDS):
                own = seconds(lambda: executor.map(work, range(CALLS)))
                other = seconds(lambda: dask.gather(dask.map(work, range(CALLS), pure=False)))
                ratios.append(own / other)
                print(f"ziggurat {own:.2f} s, dask {other:.2f} s, ratio {ratios[-1]:.2f}", flush=True)
            print(f"median ratio {statistics.median(ratios):.2f}")
