"""Prints a table of the times of Python calls: with a local pool, Ray, Dask and Ziggurat.

Our calls come from an ordinary account on a laptop, and run on a worker in another namespace. The
other tools run on the laptop itself, which has no route to the outside.
"""

import argparse
from pathlib import Path

from lab import Cluster
from lab.software import REPOSITORY, copy_tree

PACKAGES = ["ray", "distributed", "emcee", "scikit-learn", "cloudpickle"]
# The numerical libraries would start a thread for each CPU in a local pool, but not in a chunk.
ONE_THREAD = {"OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"}


def main():
    parser = argparse.ArgumentParser(prog="calls", description=__doc__)
    parser.add_argument("rows", nargs="*", help="any of calls, emcee, grid [default: all]")
    parser.add_argument("--programs", type=Path, required=True, help="the directory of zg")
    arguments = parser.parse_args()

    with Cluster(arguments.programs, workers=1, cpus=2) as cluster:
        ann = cluster.login("ann")
        ann.ok("python3 -m venv ../venv")
        ann.install(ann.home / "venv/bin/pip", "install", "--quiet", *PACKAGES)
        copy_tree(REPOSITORY / "python/src", next(ann.home.glob("venv/lib/*/site-packages")))
        ann.activate(ann.home / "venv")
        ann.variables |= ONE_THREAD
        ann.write({"measure.py": Path(__file__).with_name("measure.py").read_text()})

        print("| work | local pool | Ray | Dask | Ziggurat |\n|---|---|---|---|---|", flush=True)
        ann.timeout = 1_800
        for row in arguments.rows or ["calls", "emcee", "grid"]:
            print(ann.ok(f"python measure.py {row}"), end="", flush=True)


main()
