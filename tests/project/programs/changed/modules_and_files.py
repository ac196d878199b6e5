"""Imports from several directories, reads and writes files, and prints."""

import os
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor as Executor
from pathlib import Path

sys.path += [".", "../lib"]
import far
import helper


def scale(number):
    value = helper.f(number) * int(Path("data/n.txt").read_text()) * far.K
    os.makedirs("out", exist_ok=True)
    Path(f"out/{number}").write_text(f"{value}\n")
    return value


def talk():
    print("from Python", sys.argv[0], flush=True)
    os.write(1, b"from a descriptor\n")
    subprocess.run("echo from a shell > /dev/stdout", shell=True)
    return sys.stdout.fileno()


if __name__ == "__main__":
    with Executor(3) as executor:
        print(list(executor.map(scale, range(300), chunksize=7)), len(os.listdir("out")))
        Path("data/n.txt").write_text("6\n")
        print(executor.submit(scale, 1).result(), flush=True)
        print(executor.submit(talk).result())
    Path("data/n.txt").write_text("5\n")
