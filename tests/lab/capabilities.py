"""Skips tests for which this computer lacks a program, a Python package or a kernel feature."""

import getpass
import os
import shutil
import subprocess
import sys
from functools import cache
from importlib import metadata
from pathlib import Path

import pytest

SYSTEM_PATH = "/usr/bin:/bin:/usr/sbin:/sbin"
# Tests use these without declaring them, as well as the other programs of their packages.
BASIC_PROGRAMS = (
    "awk bash cmp find gzip hostname ip mount nsenter pgrep pivot_root python3 rev setpriv tar"
)

# pytest can return from a machine's network and PID namespaces only to ones that it owns.
USER_NAMESPACE = "unshare --map-root-user --map-auto --net --pid --fork --mount-proc"
# The features that machines need, each with a command that succeeds if root has it.
PROBES = {
    "namespaces and mounts": "unshare --net --uts --ipc --pid --fork --mount-proc true",
    "coreutils 8.31 or later": "env --default-signal true",
    "bridges and veth devices": (
        "unshare --net sh -c 'ip link add type bridge && ip link add type veth'"
    ),
    "access to /dev/fuse": (
        "test -c /dev/fuse && unshare --mount mount -i -t fuse "
        "-o fd=3,rootmode=40000,user_id=0,group_id=0 probe /tmp 3<> /dev/fuse"
    ),
    "user namespaces and overlays for ordinary users": (
        "setpriv --reuid=65534 --regid=65534 --clear-groups unshare --map-root-user --mount "
        "sh -ec 'mount -t tmpfs probe /tmp; cd /tmp; mkdir a b; "
        "mount -t overlay -o lowerdir=a:b probe a'"
    ),
}


@cache
def works(line):
    ended = subprocess.run(
        line, shell=True, cwd="/", env={"PATH": SYSTEM_PATH}, capture_output=True
    )
    return ended.returncode == 0


def require_programs(*names):
    """Machines see only the programs of the system, not those in the user's PATH."""
    for name in names:
        if not shutil.which(name, path=SYSTEM_PATH):
            pytest.skip(f"needs {name}")


def require_packages(*names):
    for name in names:
        try:
            metadata.distribution(name)
        except metadata.PackageNotFoundError:
            pytest.skip(f"needs the Python package {name}")


def require_root():
    """For cgroups, devices, sudo and downloads, which the lab's user namespace cannot offer."""
    has_all_ids = Path("/proc/self/uid_map").read_text().split() == ["0", "0", "4294967295"]
    if os.geteuid() != 0 or not has_all_ids:
        pytest.skip("needs root outside a user namespace")


def require_machines():
    require_programs(*BASIC_PROGRAMS.split())

    if os.geteuid() != 0:
        if not works("unshare --map-root-user --mount true"):
            pytest.skip("needs root, or user namespaces")
        require_programs("newuidmap", "newgidmap")
        pytest.skip("needs root, or util-linux 2.38 and ids in /etc/subuid and /etc/subgid")

    for feature, probe in PROBES.items():
        if not works(probe):
            pytest.skip(f"needs {feature}")


def can_become_root():
    return os.geteuid() != 0 and works(f"{USER_NAMESPACE} true")


def restart_as_root(*paths):
    """Restarts this program as root of a user namespace, in which `paths` remain visible."""
    paths = [*paths, Path.home(), Path.cwd(), Path(sys.prefix), Path(sys.base_prefix)]
    homes = {path.parts[2] for path in paths if Path("/home") in path.parents and path.exists()}

    # pytest names its temporary directory after the user, and root's may exist already.
    os.environ["LOGNAME"] = getpass.getuser()

    script = Path(__file__).with_name("user_namespace.sh")
    command = ["bash", script, " ".join(homes), sys.executable, *sys.orig_argv[1:]]
    os.execv(shutil.which("unshare", path=SYSTEM_PATH), [*USER_NAMESPACE.split(), *command])
