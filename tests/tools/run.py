"""Runs our Python packages, and unmodified tools from PyPI, on a cluster of three workers.

usage: run.py DIRECTORY

DIRECTORY contains the `zg*` executables. Needs root, because the tools run as the user `nobody`. The variable
CASE selects the cases whose names contain its value.
"""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from cases import CASES

# Time limit of one case, in seconds.
TIME_MAX = 120
USER, USER_ID = "nobody", 65534


def main(programs):
    folder = Path(tempfile.mkdtemp(prefix="zg-tools-"))
    folder.chmod(0o755)
    for program in programs.glob("zg*"):
        if program.is_file() and os.access(program, os.X_OK):
            shutil.copy(program, folder)
    zg, cluster, home = folder / "zg", folder / "cluster", folder / "home"
    with open(folder / "dev.log", "w") as log:
        options = ["--workers", "3", "--cpus", "2", "--phase", "2", "--dir", cluster]
        dev = subprocess.Popen([zg, "dev", *options], stdout=log, stderr=log)
    try:
        while "ready:" not in (folder / "dev.log").read_text():
            assert dev.poll() is None, (folder / "dev.log").read_text()
            time.sleep(0.1)
        home.mkdir()
        operator = {**os.environ, "ZG_CLUSTER": str(cluster)}
        subprocess.run([zg, "user", "add", "ann"], env=operator, cwd=home, check=True)
        subprocess.run([zg, "user", "set-unix-user", "ann", f"{USER}:{USER_ID}"], env=operator, check=True)
        for path in [home, *home.iterdir()]:
            os.chown(path, USER_ID, USER_ID)
        links = home / "slurm"
        person = {"HOME": str(home), "USER": USER, "LANG": "C.UTF-8", "PATH": f"{links}:{folder}:{Path(sys.executable).parent}:/usr/bin:/bin"}
        options = {"env": person, "cwd": home, "user": USER_ID, "group": USER_ID, "extra_groups": []}
        subprocess.run([zg, "login", "ann.invitation"], check=True, **options)
        subprocess.run([zg, "slurm", links], check=True, **options)
        token = subprocess.run([zg, "token", "new"], check=True, capture_output=True, text=True, **options).stdout
        page = (folder / "dev.log").read_text().split("web page: ")[1]
        python = Path(__file__).parents[2] / "python"
        source = f"{python / 'src'}:{python / 'snakemake' / 'src'}"
        person |= {"ZG_URL": page.split("/#")[0], "ZG_TOKEN": token.strip(), "PYTHONPATH": source}
        names = [case.__name__ for case in CASES if os.environ.get("CASE", "") in case.__name__]
        failed = [name for name in names if not has_passed(name, folder, options)]
        if failed:
            sys.exit(f"failed: {', '.join(failed)}")
    finally:
        dev.send_signal(signal.SIGINT)
        dev.wait()
    shutil.rmtree(folder)


def has_passed(tool, folder, options):
    begin = time.monotonic()
    log = folder / f"{tool}.log"
    command = [sys.executable, Path(__file__).with_name("cases.py"), tool]
    with open(log, "w") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, start_new_session=True, **options)
    try:
        code = process.wait(TIME_MAX)
    except subprocess.TimeoutExpired:
        code = "too slow"
    # Some tools leave processes behind.
    try:
        os.killpg(process.pid, signal.SIGKILL)
    except ProcessLookupError:
        pass
    print(f"{tool}: {'passed' if code == 0 else code} after {time.monotonic() - begin:.0f} s", flush=True)
    if code != 0:
        print(log.read_text()[-5000:])
    return code == 0


if __name__ == "__main__":
    main(Path(sys.argv[1]))
