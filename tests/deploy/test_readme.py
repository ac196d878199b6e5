"""Runs the README's demo, its roles and its benchmark. ../test_tutorial.py runs its daily use."""

import os
import re
import shutil

import pytest

from lab import REPOSITORY, tutorial, until
from site_of_test import run

pytestmark = pytest.mark.packages


def test_the_benchmark_of_the_readme_runs():
    """It is built and run once, without its measurements."""
    (line,) = re.findall(r"^cargo bench[^#\n]*", (REPOSITORY / "README.md").read_text(), re.M)
    run("sh", "-c", f"{line} -- --test", cwd=REPOSITORY)


def test_the_demo_of_the_readme_runs():
    line = tutorial.readme_block("xtask demo").splitlines()[0]
    run("sh", "-c", line, cwd=REPOSITORY)


def is_inherited(link):
    """True if this entry of /proc/PID/fd is no file, and lacks close-on-exec."""
    try:
        (flags,) = re.findall(
            r"^flags:\s*(\d+)", (link.parent.parent / "fdinfo" / link.name).read_text(), re.M
        )
        return not link.is_file() and not int(flags, 8) & os.O_CLOEXEC
    except FileNotFoundError:
        return False


def test_the_roles_of_the_readme_work(site):
    user = site.shell("user", XDG_RUNTIME_DIR=str(site.folder))
    shutil.copytree(REPOSITORY / "examples", user.home / "examples")
    roles = tutorial.readme_block("zg-master")

    lines = [line for line in roles.splitlines() if not line.startswith("cargo")]
    user.start("roles", f"bash -e <<'END'\n{chr(10).join(lines)}\necho done; wait\nEND")
    until("the last command has run", lambda: "\ndone\n" in user.log("roles"), 60)
    assert "north.csv" in user.log("roles"), user.log("roles")
    user.variables["ZG_CLUSTER"] = str(user.home / "c")
    until("it is a cluster of phase 3", lambda: len(user.nodes()) == 8)

    # No descriptor of libzmq would be inherited by a child process.
    for node in user.nodes():
        process = site.file(f"/proc/{node['pid']}")
        inherited = [
            link.name
            for link in (process / "fd").iterdir()
            if int(link.name) > 2 and is_inherited(link)
        ]
        assert not inherited, (node["name"], inherited)
