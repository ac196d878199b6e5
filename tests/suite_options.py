"""The options of the suite.

They are not in conftest.py, because pytest would take the DIR of `--programs DIR` for the place in
which to look for that file. For a directory outside of the repository, write `--programs=DIR`.
"""

from pathlib import Path


def pytest_addoption(parser):
    parser.addoption(
        "--programs",
        metavar="DIR",
        type=Path,
        default=Path(__file__).parents[1] / "target/debug",
        help="directory with the zg* programs (default: target/debug)",
    )
    parser.addoption(
        "--release",
        metavar="DIR",
        type=Path,
        help="with -m upgrade: directory with the zg of an earlier release",
    )
    parser.addoption(
        "--future",
        metavar="DIR",
        type=Path,
        help="with -m upgrade: directory with a zg that imitates a later release",
    )
    parser.addoption(
        "--jobs",
        metavar="N",
        type=int,
        default=20_000,
        help="with -m growth: the number of jobs (default: 20000)",
    )
    parser.addoption(
        "--record",
        action="store_true",
        help="rewrite the answers in tests/slurm/*.cases and tests/project/submissions.txt",
    )
    parser.addoption(
        "--seed",
        type=int,
        help="with -m nemesis: the seed for the order and the targets of faults (default: random)",
    )
    parser.addoption(
        "--faults",
        metavar="LIST",
        default="",
        help="with -m nemesis: only the faults whose names contain one of these words",
    )
