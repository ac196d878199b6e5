"""The functions and classes of a script, with an initializer and pools inside calls."""

import dataclasses
import multiprocessing
from concurrent.futures import ProcessPoolExecutor as Executor

TABLE, OFFSET, SCALE = {}, None, 1


@dataclasses.dataclass
class Point:
    x: int

    def scaled(self):
        return self.x * SCALE


class Odd(Exception):
    pass


def start(offset):
    global OFFSET
    OFFSET = offset
    TABLE["k"] = 100


def move(point):
    if point.x == 3:
        raise Odd("three")
    return Point(point.x + OFFSET + TABLE["k"])


def square(number):
    return number * number


def nested(method):
    with multiprocessing.get_context(method).Pool(2) as pool:
        return pool.map(square, range(4))


if __name__ == "__main__":
    with Executor(max_workers=2, initializer=start, initargs=(10,)) as executor:
        futures = [executor.submit(move, Point(x)) for x in range(40)]
        print(
            [future.exception() or future.result() for future in futures],
            type(futures[3].exception()) is Odd,
        )
        print(list(executor.map(nested, ["fork", "spawn"])))
    SCALE = 2
    print(futures[0].result() == Point(110), futures[0].result().scaled())
