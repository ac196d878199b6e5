"""Of hundreds of calls, only one gets each lock, and all of them share a directory."""

import os
import shutil
from concurrent.futures import ProcessPoolExecutor as Executor
from pathlib import Path


def claim(task):
    try:
        os.mkdir(f"locks/{task}")
    except FileExistsError:
        return None
    return task


def write(number):
    os.makedirs("out/unused", exist_ok=True)
    Path(f"out/{number}").write_text("result")


if __name__ == "__main__":
    os.mkdir("locks")
    with Executor(3) as executor:
        futures = [executor.submit(claim, number // 3) for number in range(300)]
        list(executor.map(write, range(300)))
        won = [future.result() for future in futures]

    print(sorted(task for task in won if task is not None), len(os.listdir("out")))
    shutil.rmtree("locks")
    shutil.rmtree("out")
