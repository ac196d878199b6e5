"""What the script's import writes on a worker does not replace the program's own files."""

import logging
import os
from concurrent.futures import ProcessPoolExecutor as Executor

logging.basicConfig(filename="run.log", filemode="w", level=logging.INFO, format="%(message)s")
table = open("results.csv", "w", buffering=1)
table.write("number\n")

if __name__ == "__main__":
    logging.info("start")
    with Executor(3) as executor:
        for number in executor.map(abs, range(20)):
            logging.info("result %d", number)
            table.write(f"{number}\n")

    for name in ("run.log", "results.csv"):
        print(open(name).read())
        os.remove(name)
