"""The generator that the script's import makes keeps its state from call to call."""

import random
from concurrent.futures import ProcessPoolExecutor as Executor

rng = random.Random()


def draw(_):
    return rng.random()


if __name__ == "__main__":
    with Executor(1) as executor:
        print(len({number for _ in range(5) for number in executor.map(draw, range(8))}))
