"""Times 10,000 calls of one millisecond, and single calls, on Ziggurat, Dask, Ray and a local pool
in turns.

Start a cluster with `zg dev --workers N --cpus 1`, N being the number of this machine's CPUs. Needs
`distributed` and `ray`.
"""

import os
import statistics
import time
from concurrent.futures import ProcessPoolExecutor

CALLS = 10_000
ROUNDS = 3
SINGLE_ROUNDS = 21


def work(number):
    end = time.perf_counter() + 0.001
    while time.perf_counter() < end:
        pass
    return number


def medians(tools, count, rounds):
    """The seconds that each tool takes for so many calls."""
    times = {name: [] for name in tools}
    for _ in range(rounds):
        for name, run in tools.items():
            begin = time.perf_counter()
            assert sum(run(range(count))) == count * (count - 1) // 2
            times[name].append(time.perf_counter() - begin)
    return {name: statistics.median(seconds) for name, seconds in times.items()}


def main():
    import distributed
    import ray
    import ziggurat

    with ProcessPoolExecutor() as pool, ziggurat.Executor() as executor:
        # The pool forks before the others start their threads.
        pool.submit(abs, 0).result()
        ray.init(num_cpus=os.cpu_count(), include_dashboard=False, _node_ip_address="127.0.0.1")
        remote = ray.remote(work)
        with distributed.Client(
            n_workers=os.cpu_count(), threads_per_worker=1, dashboard_address=None
        ) as dask:
            tools = {
                "Ziggurat": lambda numbers: executor.map(work, numbers),
                "Ray": lambda numbers: ray.get([remote.remote(number) for number in numbers]),
                "Dask": lambda numbers: dask.gather(dask.map(work, numbers, pure=False)),
                "local pool": lambda numbers: pool.map(work, numbers, chunksize=100),
            }
            one, many = medians(tools, 1, SINGLE_ROUNDS), medians(tools, CALLS, ROUNDS)

    for name in tools:
        ratio = many[name] / many["Ziggurat"]
        print(
            f"{name}: {CALLS:,} calls {many[name]:.1f} s ({ratio:.2f} times Ziggurat's), "
            f"one call {one[name] * 1000:.0f} ms"
        )


if __name__ == "__main__":
    main()
