"""Settings at the top of a script, and functions that cloudpickle alone cannot send."""

import decimal
import enum
import functools
import os
import sys
import threading
import traceback
from concurrent.futures import ProcessPoolExecutor as Executor

sys.path.append(".")
import helper

print("once", flush=True)
helper.STEP, os.environ["MODE"], decimal.getcontext().prec = 10, "fast", 3
LOCK, LATER = threading.Lock(), 0


class Color(enum.Enum):
    RED = 1


NAMES = {Color.RED: "red"}


@functools.lru_cache(maxsize=None)
def fibonacci(number):
    return number + LATER if number < 2 else fibonacci(number - 1) + fibonacci(number - 2)


@functools.singledispatch
def name(color):
    return NAMES[color]


def settings():
    with LOCK:
        return helper.f(1), os.environ["MODE"], decimal.Decimal(1) / 3


def start():
    global count
    count = 0


def counts(_):
    global count
    count += 1
    return os.getpid(), count


def fails():
    raise ValueError("here")


if __name__ == "__main__":
    LATER = 1
    with Executor(2, initializer=start) as executor:
        print(
            executor.submit(settings).result(),
            executor.submit(fibonacci, 50).result(),
            executor.submit(name, Color.RED).result(),
        )
        print(len(set(executor.map(counts, range(200)))))
        print(
            'raise ValueError("here")'
            in "".join(traceback.format_exception(executor.submit(fails).exception()))
        )
