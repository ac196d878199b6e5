"""Prints a table of the times of real work: with `xargs -P`, HyperQueue and Ziggurat."""

import argparse
import shutil
from pathlib import Path

from bench_site import Site
from lab import Cluster
from rows import ROWS

# Bytes per second of 1 Gbit/s.
RATE = 125_000_000


def parse_arguments():
    parser = argparse.ArgumentParser(prog="real_work", description=__doc__)
    parser.add_argument("rows", nargs="*", help=f"any of {', '.join(ROWS)} [default: all]")
    parser.add_argument("--programs", type=Path, required=True, help="the directory of zg")
    parser.add_argument("--workers", nargs="+", choices=["root", "user"], default=["root", "user"])
    parser.add_argument("--delays", nargs="+", type=int, default=[0, 1, 20], metavar="MS")
    parser.add_argument("--rounds", type=int, default=3, help="the median of these counts")

    arguments = parser.parse_args()
    for name in arguments.rows:
        if name not in ROWS:
            parser.error(f"no row '{name}': use any of {', '.join(ROWS)}")
    if not shutil.which("hq"):
        parser.error("hq is not on PATH: install HyperQueue")
    return arguments


def print_line(*cells):
    print("|", " | ".join(cells), "|", flush=True)


def print_result(worker, delay_ms, result):
    def cell(seconds):
        if seconds is None:
            return ""
        ratio = f" ({seconds / result.local:.2f})" if result.local else ""
        return f"{seconds * 1000:,.0f} ms{ratio}"

    times = [cell(seconds) for seconds in [result.local, result.hyperqueue, result.ziggurat]]
    print_line(result.work, worker, f"{delay_ms} ms", *times, result.counts)


def main():
    arguments = parse_arguments()

    print_line("work", "worker", "delay", "local", "HyperQueue", "Ziggurat", "counts")
    print("|---" * 7 + "|")
    for worker in arguments.workers:
        with Cluster(arguments.programs, workers=0, rootless=worker == "user", delay=0) as cluster:
            site = Site(cluster, RATE, arguments.rounds)
            for name in arguments.rows or ROWS:
                site.set_delay(0)
                measure = ROWS[name](site)
                for delay_ms in arguments.delays:
                    site.set_delay(delay_ms / 1000)
                    for result in measure():
                        print_result(worker, delay_ms, result)


main()
