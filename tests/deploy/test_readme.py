"""Runs the demo, the roles and the benchmark of the README. ../manual has its daily use."""

import os
import re
import shutil

import pytest

from lab import REPOSITORY, tutorial, until
from site_of_test import run

pytestmark = pytest.mark.packages


def test_the_benchmark_of_the_readme_reports_throughput():
    (line,) = re.findall(r"^cargo bench[^#\n]*", (REPOSITORY / "README.md").read_text(), re.M)
    printed = run("sh", "-c", f"{line} --quick", cwd=REPOSITORY)
    assert re.search(r"parse/worker_request\s+time:.*\s+thrpt:.*elem/s", printed), printed


def test_the_demo_of_the_readme_runs():
    line = tutorial.readme_block("xtask demo").splitlines()[0]
    run("sh", "-c", line, cwd=REPOSITORY)


def is_inherited(link):
    """True if this entry of /proc/PID/fd is not a file, and lacks close-on-exec."""
    try:
        (flags,) = re.findall(
            r"^flags:\s*(\d+)", (link.parent.parent / "fdinfo" / link.name).read_text(), re.M
        )
        return not link.is_file() and not int(flags, 8) & os.O_CLOEXEC
    except FileNotFoundError:
        return False


def test_the_roles_of_the_readme_work(site):
    user = site.shell("user", XDG_RUNTIME_DIR=str(site.directory))
    shutil.copytree(REPOSITORY / "examples", user.home / "examples")
    roles = tutorial.readme_block("zg-master")

    lines = [line for line in roles.splitlines() if not line.startswith("cargo")]
    lines.append('echo "cluster: $ZG_CLUSTER"; echo done; wait')
    checkout = set(user.home.iterdir())
    user.start("roles", f"bash -e <<'END'\n{chr(10).join(lines)}\nEND")
    until("the last command has run", lambda: "\ndone\n" in user.log("roles"), 60)

    log = user.log("roles")
    mounted = re.findall(r"^/run/ziggurat/.*/(.*)", log, re.M)
    assert sorted(mounted) == ["north.csv", "south.csv", "west.csv"], log
    assert not [path for path in set(user.home.iterdir()) - checkout if path.name[0] != "."]

    user.variables["ZG_CLUSTER"] = re.search(r"^cluster: (.*)", log, re.M)[1]
    until("it is a cluster of phase 3", lambda: len(user.nodes()) == 8)
    names = sorted(node["name"] for node in user.nodes())
    assert names == ["lb1", "lb2", "m1", "m2", "m3", "s1", "s2", "w1"]

    # No descriptor of libzmq would be inherited by a child process.
    for node in user.nodes():
        process = site.file(f"/proc/{node['pid']}")
        inherited = [
            link.name
            for link in (process / "fd").iterdir()
            if int(link.name) > 2 and is_inherited(link)
        ]
        assert not inherited, (node["name"], inherited)
