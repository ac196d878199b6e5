"""A call sees what the program and earlier calls have written, renamed and deleted."""

import os
import shutil
from concurrent.futures import ProcessPoolExecutor as Executor
from pathlib import Path


def look(_):
    return sorted((str(it), it.is_file() and it.read_text()) for it in Path("out").rglob("*"))


def step(number):
    Path(f"out/{number}/deep").mkdir(parents=True)
    Path(f"out/{number}/deep/new").write_text(Path("out/weights").read_text())
    Path("out/next").write_text(f"after step {number}")
    os.replace("out/next", "out/weights")
    shutil.rmtree(f"out/{number - 2}", ignore_errors=True)


if __name__ == "__main__":
    with Executor(3) as executor:
        print(list(executor.map(look, range(3))))
        os.mkdir("out")
        for number in range(12):
            if number % 3 == 0:
                Path("out/weights").write_text(f"version {number}")
            if number == 7:
                os.rename("out/6", "out/renamed")
            executor.submit(step, number).result()

            here = look(None)
            assert list(executor.map(look, range(6))) == [here] * 6
            print(here)
    shutil.rmtree("out")
