"""Programs that outlive the call that has started them."""

import multiprocessing.resource_tracker
import os
import subprocess
import sys
import time
from concurrent.futures import ProcessPoolExecutor as Executor
from pathlib import Path


def start(how):
    late = f"sleep 2; echo {how} > late/{how}"
    if how == "popen":
        subprocess.Popen(late, shell=True)
    elif how == "background":
        os.system(f"({late}) &")
    elif how == "daemon":
        os.system(f"setsid -f env -i /bin/sh -c '{late}' > /dev/null 2>&1")
    elif how == "fork" and os.fork() == 0:
        os._exit(os.system(late))
    elif how == "piped":
        # It writes when its input ends.
        sys.kept = subprocess.Popen("sort > late/piped", shell=True, stdin=subprocess.PIPE)
        sys.kept.stdin.write(b"piped\n")
        sys.kept.stdin.flush()
    elif how == "helpers":
        # It ends only when this process closes its pipe, and must not cause an error.
        multiprocessing.resource_tracker.ensure_running()
        Path("late/helpers").write_text("helpers\n")


def read_all():
    return sorted(path.read_text() for path in Path("late").iterdir() if path.stat().st_size)


if __name__ == "__main__":
    ways = ["popen", "background", "daemon", "fork", "piped", "helpers"]
    os.mkdir("late")
    with Executor(1) as executor:
        list(executor.map(start, ways))

    # A local pool does not wait for them.
    end = time.monotonic() + 10
    while len(read_all()) < len(ways) and time.monotonic() < end:
        time.sleep(0.1)
    print(read_all())
    subprocess.run(["rm", "-r", "late"], check=True)
