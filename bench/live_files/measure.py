"""Runs on the laptop: times a first call, including the start of its executor, and a second one."""

import sys
import time
import zlib
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import ziggurat


def read_all(directory):
    checksum = 0
    for path in sorted(Path(directory).iterdir()):
        with open(path, "rb") as file:
            while block := file.read(1 << 20):
                checksum = zlib.crc32(block, checksum)
    return checksum


if __name__ == "__main__":
    directory, way = sys.argv[1:]
    expected = read_all(directory)

    times = [time.perf_counter()]
    options = {"input": [directory]} if way == "input" else {}
    with ProcessPoolExecutor(1) if way == "pool" else ziggurat.Executor(1, **options) as executor:
        for _ in range(2):
            assert executor.submit(read_all, directory).result() == expected
            times.append(time.perf_counter())
    print(f"{times[1] - times[0]:.2f} s, then {times[2] - times[1]:.2f} s")
