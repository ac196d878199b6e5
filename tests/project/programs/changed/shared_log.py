"""The script and all its calls append to one log."""

import logging
import os
from concurrent.futures import ProcessPoolExecutor as Executor

logging.basicConfig(filename="run.log", level=logging.INFO, format="%(message)s")


def note(number):
    logging.info("call %d", number)


if __name__ == "__main__":
    logging.info("before")
    with Executor(3) as executor:
        for number in executor.map(note, range(50)):
            logging.info("result")
    with open("run.log") as log:
        print(sorted(log))
    os.remove("run.log")
