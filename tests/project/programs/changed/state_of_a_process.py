"""A process has the directory and environment variables of the first submit, and what its
initializer sets.
"""

import os
from concurrent.futures import ProcessPoolExecutor as Executor


class Model:
    weights = None
    calls = 0


def load():
    Model.weights = "loaded"


def look(_):
    Model.calls += 1
    return Model.weights, Model.calls, os.listdir(), os.environ["STAGE"]


if __name__ == "__main__":
    with Executor(1, initializer=load) as executor:
        os.chdir("data")
        os.environ["STAGE"] = "late"
        print(list(executor.map(look, range(2))))
        print(executor.submit(look, 0).result())
