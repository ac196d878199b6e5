"""Runs on the laptop: times one kind of work with each tool in turns, and prints the medians."""

import os
import statistics
import sys
import time
from concurrent.futures import ProcessPoolExecutor

import ziggurat

PROCESSES = 2


def spin(number, seconds=0.001):
    end = time.process_time() + seconds
    while time.process_time() < end:
        pass
    return number


def echo(number):
    return number


def log_probability(position):
    return spin(-0.5 * float(position @ position), 0.002)


def compare(work, tools, rounds):
    """Each tool is a function. All must return the same. The first round does not count."""
    times, results = {name: [] for name in tools}, set()
    for _ in range(rounds + 1):
        for name, run in tools.items():
            begin = time.perf_counter()
            results.add(run())
            times[name].append(time.perf_counter() - begin)
    assert len(results) == 1, results

    medians = {name: statistics.median(seconds[1:]) for name, seconds in times.items()}
    cells = [
        f"{medians[name] * 1000:,.1f} ms ({medians[name] / medians['pool']:.2f})"
        if name in medians
        else ""
        for name in ["pool", "ray", "dask", "ours"]
    ]
    print("|", " | ".join([work, *cells]), "|")


def calls(pool, ours):
    import distributed
    import ray

    ray.init(num_cpus=PROCESSES, include_dashboard=False, _node_ip_address="127.0.0.1")
    dask = distributed.Client(n_workers=PROCESSES, threads_per_worker=1, dashboard_address=None)

    def tools(function, count):
        remote, numbers = ray.remote(function), range(count)
        return {
            "pool": lambda: sum(pool.map(function, numbers, chunksize=max(count // 100, 1))),
            "ray": lambda: sum(ray.get([remote.remote(number) for number in numbers])),
            "dask": lambda: sum(dask.gather(dask.map(function, numbers, pure=False))),
            "ours": lambda: sum(ours.map(function, numbers)),
        }

    compare("a round of 16 calls", tools(echo, 16), rounds=101)
    compare("one call", tools(echo, 1), rounds=201)
    compare("10,000 calls of 1 ms", tools(spin, 10_000), rounds=3)
    dask.close()


def emcee(pool, ours):
    import emcee
    import numpy

    def sample(executor):
        numpy.random.seed(1)
        sampler = emcee.EnsembleSampler(32, 5, log_probability, pool=executor)
        return sampler.run_mcmc(numpy.random.randn(32, 5), 200).coords.tobytes()

    tools = {"pool": lambda: sample(pool), "ours": lambda: sample(ours)}
    compare("emcee: 200 steps of 32 calls of 2 ms", tools, rounds=3)


def grid(*_):
    import joblib
    import ziggurat.joblib  # noqa: F401
    from sklearn import datasets, model_selection, svm

    def search(backend):
        values = {"C": [0.1, 1, 10, 100], "gamma": [0.0001, 0.001, 0.01]}
        with joblib.parallel_config(backend, n_jobs=PROCESSES):
            found = model_selection.GridSearchCV(svm.SVC(), values).fit(*digits)
        return found.cv_results_["mean_test_score"].tobytes()

    digits = datasets.load_digits(return_X_y=True)
    tools = {"pool": lambda: search("loky"), "ours": lambda: search("ziggurat")}
    compare("`GridSearchCV`: 60 fits", tools, rounds=3)


if __name__ == "__main__":
    os.environ["RAY_USAGE_STATS_ENABLED"] = "0"
    # The processes of all tools keep running while the other tools are measured.
    with ProcessPoolExecutor(PROCESSES) as pool:
        # The pool forks before the others start their threads.
        pool.submit(abs, 0).result()
        with ziggurat.Executor(PROCESSES, idle_timeout="1h") as ours:
            {"calls": calls, "emcee": emcee, "grid": grid}[sys.argv[1]](pool, ours)
