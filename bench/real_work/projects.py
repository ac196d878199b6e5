"""The projects and command lines that several rows use."""

import sys

PANDAS = ["pandas==2.3.3", "numpy==2.4.6"]
PACKAGES = [*PANDAS, "scipy==1.17.1", "scikit-learn==1.9.1"]
TORCH = ["torch==2.16.0"]
SMALL_SCRIPT = "import json\nprint(json.dumps([1]))\n"

TRAIN = """\
import os

import pandas, scipy.stats, sklearn.linear_model

with open(f"model-{os.getpid()}", "w") as model:
    model.write("weights")
print("trained")
"""
# The numerical libraries would start a thread for each CPU in a local run, but not in a chunk.
ONE_THREAD = {"OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"}
# HyperQueue writes the output of each task to a file, unless that is turned off.
HQ = "hq submit --wait --stdout none --stderr none"


def array_lines(count, command, options=""):
    """The same command, `count` times. `$N` is a number that differs between the runs."""
    return {
        "local": f"seq {count} | xargs -P2 -I@ {command.replace('$N', '@')}",
        "hyperqueue": f"{HQ} --array 1-{count} -- {command.replace('$N', '$HQ_TASK_ID')}",
        "ziggurat": f"zg run {options} --array 1-{count} -- {command.replace('$N', '$ZG_CHUNK')}",
    }


def single_lines(command, options=""):
    return {
        "local": command,
        "hyperqueue": f"{HQ} -- {command}",
        "ziggurat": f"zg run {options} -- {command}",
    }


def install_into(person, directory, *packages):
    person.install(
        sys.executable, "-m", "pip", "install", "--quiet", "--target", directory, *packages
    )


def add_venv(person, packages=(), installer="pip"):
    """Creates and activates a venv in the project. Returns its Python, quoted for a shell."""
    venv = person.directory / ".venv"
    person.ok("python3 -m venv .venv")
    if packages and installer == "pip":
        person.install(venv / "bin/pip", "install", "--quiet", *packages)
    elif packages:
        tools = person.home / "tools"
        install_into(person, tools, "uv")
        options = ["--quiet", "--no-cache", "--python", venv / "bin/python"]
        person.install(tools / "bin/uv", "pip", "install", *options, *packages)

    person.activate(venv)
    person.variables["VIRTUAL_ENV"] = str(venv)
    # HyperQueue does not pass on environment variables, so commands need the whole path.
    return f"'{venv}/bin/python'"
