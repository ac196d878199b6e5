"""Runs the commands of doc/tutorial.md, and compares their output with the page.

usage: tutorial.py DIRECTORY

DIRECTORY contains `zg`. In a `console` block, a line that begins with `$ ` is a command, and those after it are its
standard output and error. `…` stands for any text, and a run of spaces for any other.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]


def steps():
    """Each command with its output."""
    for block in re.findall(r"^```console\n(.*?)^```", (REPOSITORY / "doc/tutorial.md").read_text(), re.M | re.S):
        for step in re.split(r"^\$ ", block, flags=re.M)[1:]:
            command, output = re.match(r"(.*<<'END'\n(?:.*\n)*?END|.*)\n((?s:.*))", step).groups()
            yield command, output


def expect(command, wanted, printed):
    # On a busy machine, zg says why a job waits.
    printed = re.sub(r"^job \d+ is waiting: .*\n", "", printed, flags=re.M)
    plain = lambda text: "\n".join(" ".join(line.split()) for line in text.strip().splitlines())
    pattern = ".*".join(map(re.escape, re.split(r"\n?…\n?", plain(wanted))))
    assert re.fullmatch(pattern, plain(printed), re.S), f"$ {command}\n{printed}\nbut the tutorial shows:\n{wanted}"


def follow(variables):
    """Follows the tutorial in a new home."""
    with tempfile.TemporaryDirectory(prefix="zg-tutorial-", dir="/tmp") as home:
        folder = shutil.copytree(REPOSITORY / "examples/first-project", f"{home}/first-project")
        options = {"cwd": folder, "env": {**variables, "HOME": home, "XDG_RUNTIME_DIR": home}, "text": True,
                   "stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        (command, wanted), *others = steps()
        dev = subprocess.Popen(command.split(), **options)
        try:
            printed = ""
            for line in dev.stdout:
                printed += line
                if line.startswith("web page:"):
                    break
            expect(command, wanted, printed)
            for command, wanted in others:
                expect(command, wanted, subprocess.run(["sh", "-c", command], timeout=120, **options).stdout)
        finally:
            dev.send_signal(signal.SIGTERM)
            dev.wait()
    print(f"tutorial: {len(others) + 1} commands passed")


if __name__ == "__main__":
    variables = {"PATH": f"{Path(sys.argv[1]).resolve()}:{Path(sys.executable).parent}:/usr/bin:/bin", "LANG": "C.UTF-8"}
    if not os.environ.get("WHEEL_IS_INSTALLED"):
        variables["PYTHONPATH"] = str(REPOSITORY / "python/src")
    follow(variables)
