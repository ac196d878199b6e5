"""Prints a table of the times that a Python call needs to read its program's files.

The laptop reaches a rootless worker through the server, over two slow links.
"""

import argparse
from pathlib import Path

from lab import Cluster, make_venv

FILES = {
    "small": "for n in $(seq 2000); do head -c 4000 /dev/urandom > small/$n; done",
    "large": "head -c 1000000000 /dev/urandom > large/1",
}
LABELS = {"small": "2,000 files of 4 kB", "large": "one file of 1 GB"}


def main():
    parser = argparse.ArgumentParser(prog="live_files", description=__doc__)
    parser.add_argument("rows", nargs="*", help="any of small, large [default: both]")
    parser.add_argument("--delays", type=float, nargs="+", default=[1, 20], help="in ms")
    parser.add_argument("--programs", type=Path, required=True, help="the directory of zg")
    arguments = parser.parse_args()

    print(
        "| a call reads | round trip | local pool | live | with `input=` |\n|---|---|---|---|---|"
    )
    for row in arguments.rows or FILES:
        for delay in arguments.delays:
            cells = [
                measure(arguments.programs, row, delay, it) for it in ("pool", "live", "input")
            ]
            print(f"| {LABELS[row]} | {delay:g} ms |", " | ".join(cells), "|", flush=True)


def measure(programs, row, delay, way):
    """Each way gets a cluster with empty caches."""
    with Cluster(programs, workers=1, rootless=True, delay=delay / 2_000) as cluster:
        ann = cluster.login("ann")
        ann.timeout = 1_800
        ann.activate(make_venv(ann.home / "venv"))
        ann.write({"measure.py": Path(__file__).with_name("measure.py").read_text()})
        # The cached content of a file is trusted only once its last change is 3 s old.
        ann.ok(f"mkdir {row}; {FILES[row]}; sleep 4")
        return ann.ok(f"python measure.py {row} {way}").strip()


main()
