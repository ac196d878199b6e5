"""Judges `zg run` by the same command run locally, tables by GNU parallel, and the Python package by a local pool.

usage: run.py DIRECTORY

DIRECTORY contains the `zg*` executables. This Python needs the packages of `../tools/requirements.txt`.
Needs root, because the user's files are in a mount namespace that the workers
do not see. The variable CASE selects the cases whose names contain its value, and SETUP the setups.
"""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from pathlib import Path
from typing import NamedTuple

import cache
import executors
import projects
import tables
import urls
from person import Person

NOBODY = 65534
TWO_WORKERS = ["--workers", "2", "--cpus", "2", "--no-gateway"]
COMMANDS = [*projects.CASES, *tables.CASES, *cache.CASES, *urls.CASES]


class Setup(NamedTuple):
    # The user id of the cluster and of its user.
    user: int
    # Options of `zg dev`.
    options: list
    is_below_tmp: bool
    cases: list


SETUPS = {
    "root": Setup(0, [*TWO_WORKERS, "--no-borrow"], False, COMMANDS),
    "user": Setup(NOBODY, [*TWO_WORKERS, "--no-fuse"], True, COMMANDS),
    "python": Setup(0, ["--workers", "5", "--cpus", "1"], False, executors.CASES),
}


def main(programs):
    # A shell starts background commands with SIGINT ignored. The cases that press Ctrl-C would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    failed = [name for name in SETUPS if os.environ.get("SETUP", "") in name and not has_passed(name, programs)]
    if failed:
        sys.exit(f"failed as: {', '.join(failed)}")


def has_passed(setup, programs):
    user, options, _, _ = SETUPS[setup]
    folder = Path(tempfile.mkdtemp(prefix="zg-project-", dir="/tmp"))
    (folder / "bin").mkdir()
    (folder / "private").mkdir()
    shutil.copy(programs / "zg", folder / "bin")
    folder.chmod(0o755)
    os.chown(folder, user, user)
    with open(folder / "dev.log", "w") as log:
        command = [folder / "bin/zg", "dev", "--dir", folder / "cluster"]
        variables = {"PATH": "/usr/bin:/bin", "XDG_RUNTIME_DIR": str(folder), "HOME": "/tmp"}
        dev = subprocess.Popen([*command, *options], stdout=log, stderr=log, env=variables, cwd=folder, user=user, group=user, extra_groups=[])
    try:
        while "ready:" not in (folder / "dev.log").read_text():
            assert dev.poll() is None, (folder / "dev.log").read_text()
            time.sleep(0.1)
        code = subprocess.run(["unshare", "--mount", sys.executable, __file__, setup, folder]).returncode
    finally:
        dev.send_signal(signal.SIGINT)
        dev.wait()
    if code == 0:
        shutil.rmtree(folder)
    return code == 0


def run_cases(setup, folder):
    user, _, is_below_tmp, cases = SETUPS[setup]
    private = folder / "private" if is_below_tmp else Path("/mnt")
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"mode=755,uid={user}", "zg", private], check=True)
    failed = []
    for case in [case for case in cases if os.environ.get("CASE", "") in case.__name__]:
        begin = time.monotonic()
        try:
            case(Person(private / case.__name__[:24] / "ann", user, folder))
        except Exception:
            traceback.print_exc()
            failed.append(case.__name__)
        print(f"{setup}: {case.__name__}: {'FAILED' if case.__name__ in failed else 'passed'} in {time.monotonic() - begin:.0f} s", flush=True)
        shutil.rmtree(private / case.__name__[:24])
    sys.exit(bool(failed))


if __name__ == "__main__":
    if len(sys.argv) == 3:
        run_cases(sys.argv[1], Path(sys.argv[2]))
    main(Path(sys.argv[1]))
