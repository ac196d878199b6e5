"""Installs the released packages as their users do, and runs them in other systems.

usage: run.py PACKAGES TOOLS [PART...]

PACKAGES is the directory of `cargo xtask dist`, and TOOLS contains `uv`. Needs root, and `micromamba` for an old glibc,
Kubernetes and the stores. Each part runs in namespaces of its own, so it reaches no other machine and leaves no process.
"""

import importlib
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from site_of_test import Site

PARTS = ["old_system", "readme", "machines", "services", "slurm", "kubernetes", "compose", "stores", "registry"]
# The shell is the first process of the namespace, and reaps orphans.
ISOLATED = ["unshare", "--net", "--mount", "--uts", "--pid", "--fork", "--mount-proc", "--kill-child",
            "sh", "-c", 'ip link set lo up; "$@"; exit $?', "sh"]


def main(packages, tools, *parts):
    unknown = set(parts) - set(PARTS)
    if unknown:
        sys.exit(f"no part {unknown.pop()}: choose from {', '.join(PARTS)}")
    failed = [part for part in parts or PARTS if not has_passed(part, packages, tools)]
    if failed:
        sys.exit(f"failed: {', '.join(failed)}")


def has_passed(part, packages, tools):
    begin, folder = time.monotonic(), Path(tempfile.mkdtemp(prefix=f"zg-{part}-", dir="/tmp"))
    folder.chmod(0o755)
    site = Site(folder, packages, tools)
    site.unpack()
    # Downloads come first, because the namespace has no network.
    getattr(importlib.import_module(part), "prepare", id)(site)
    code = subprocess.run([*ISOLATED, sys.executable, __file__, "--inside", part, folder, packages, tools]).returncode
    print(f"{part}: {f'FAILED, see {folder}' if code else 'passed'} in {time.monotonic() - begin:.0f} s", flush=True)
    if code == 0:
        shutil.rmtree(folder)
    return code == 0


if __name__ == "__main__":
    if sys.argv[1] == "--inside":
        importlib.import_module(sys.argv[2]).check(Site(*sys.argv[3:]))
    else:
        main(*sys.argv[1:])
