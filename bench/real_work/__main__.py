"""Prints a table of the times of real work: with `xargs -P`, HyperQueue, rsync and Ziggurat.

Each time is the median of the rounds, followed by the lowest and the highest.
"""

import argparse
import shutil
from pathlib import Path
from statistics import median

import one_machine
import overheads
import slow_links
from lab import Cluster

ONE_MACHINE_ROWS = one_machine.ROWS | overheads.ROWS
ROWS = [*ONE_MACHINE_ROWS, *slow_links.ROWS]
COLUMNS = [
    "work",
    "cluster",
    "local",
    "HyperQueue",
    "rsync and ssh",
    "Ziggurat",
    "over local",
    "of local",
    "of HyperQueue",
    "of rsync and ssh",
    "counts",
]
# Bytes per second of 1 Gbit/s.
RATE = 125_000_000


def parse_arguments():
    parser = argparse.ArgumentParser(prog="real_work", description=__doc__)
    parser.add_argument("rows", nargs="*", help=f"any of {', '.join(ROWS)} [default: all]")
    parser.add_argument("--programs", type=Path, required=True, help="the directory of zg")
    parser.add_argument("--rounds", type=int, default=5, help="number of rounds [default: 5]")

    links = parser.add_argument_group(f"rows with slow links ({', '.join(slow_links.ROWS)})")
    links.add_argument("--workers", nargs="+", choices=["root", "user"], default=["root", "user"])
    links.add_argument("--delays", nargs="+", type=int, default=[0, 1, 20], metavar="MS")

    arguments = parser.parse_args()
    for name in arguments.rows:
        if name not in ROWS:
            parser.error(f"no row '{name}': use any of {', '.join(ROWS)}")
    if not shutil.which("hq"):
        parser.error("hq is not on PATH: install HyperQueue")
    return arguments


def milliseconds(seconds):
    return f"{seconds * 1000:.1f}" if seconds < 0.1 else f"{seconds * 1000:,.0f}"


def format_times(times):
    if not times:
        return ""
    spread = f"{milliseconds(min(times))} to {milliseconds(max(times))}"
    return f"{milliseconds(median(times))} ms ({spread})"


def format_difference(times, baseline):
    return f"{(median(times) - median(baseline)) * 1000:+,.0f} ms" if baseline else ""


def format_ratio(times, baseline):
    return f"{median(times) / median(baseline):.2f}" if baseline else ""


def print_line(*cells):
    print("|", " | ".join(cells), "|", flush=True)


def print_result(cluster, result):
    print_line(
        result.work,
        cluster,
        format_times(result.local),
        format_times(result.hyperqueue),
        format_times(result.rsync),
        format_times(result.ziggurat),
        format_difference(result.ziggurat, result.local),
        format_ratio(result.ziggurat, result.local),
        format_ratio(result.ziggurat, result.hyperqueue),
        format_ratio(result.ziggurat, result.rsync),
        result.counts,
    )


def run_on_one_machine(row, arguments):
    with one_machine.start(arguments.programs) as ann:
        for result in row(ann, arguments.rounds):
            print_result("`zg up`", result)


def run_with_slow_links(row, worker, arguments):
    with Cluster(arguments.programs, workers=0, rootless=worker == "user", delay=0) as cluster:
        site = slow_links.Site(cluster, RATE, arguments.rounds)
        measure = row(site)
        for delay_ms in arguments.delays:
            site.set_delay(delay_ms / 1000)
            for result in measure():
                print_result(f"{worker}, {delay_ms} ms away", result)


def main():
    arguments = parse_arguments()

    print_line(*COLUMNS)
    print("|---" * len(COLUMNS) + "|")
    for name in arguments.rows or ROWS:
        if name in ONE_MACHINE_ROWS:
            run_on_one_machine(ONE_MACHINE_ROWS[name], arguments)
        else:
            for worker in arguments.workers:
                run_with_slow_links(slow_links.ROWS[name], worker, arguments)


main()
