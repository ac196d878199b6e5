"""An ordinary user installs the wheel in a system with glibc 2.17 and without libzmq, and follows
the tutorial.
"""

import shutil

import pytest

from lab import tutorial
from site_of_test import NOBODY, run

pytestmark = pytest.mark.packages

# Runs the line $1 as Ann. The working directory is her project, three levels below the system's
# root. A process that is only in a chroot cannot create user namespaces.
ENTER = """
cd ../../..; mount --bind . .; cd "$PWD"
for d in dev proc sys; do mount --rbind /$d $d; done
pivot_root . old; /bin/umount -l /old; cd /home/ann/project
export LINE="$1" HOME=/home/ann XDG_RUNTIME_DIR=/home/ann
exec /bin/su ann -c 'PATH=$HOME/venv/bin:/opt/python/bin:/bin:/usr/bin exec sh -ec "$LINE"'
"""
INSTALL = """
test "$(getconf GNU_LIBC_VERSION)" = "glibc 2.17"
test -z "$(find / -xdev -name 'libzmq*')"
cd
LD_LIBRARY_PATH=/opt/python/lib uv tool install --quiet --no-index --find-links /wheels \
    --python /opt/python/bin/python3 ziggurat
.local/bin/zg --version
python3 -m venv venv
venv/bin/pip install --quiet --no-index --find-links /wheels ziggurat
"""


def prepare(site):
    root = site.directory / "root"
    (system,) = site.conda("glibc", "sysroot_linux-64=2.17").glob("*/sysroot")
    run("cp", "-a", system, root)
    for name in [
        "bin",
        "dev",
        "etc",
        "home/ann/project",
        "opt",
        "old",
        "proc",
        "sys",
        "tmp",
        "wheels",
    ]:
        (root / name).mkdir(parents=True, exist_ok=True)

    run("cp", "-a", site.conda("python", "python=3.11", "pip"), root / "opt/python")
    shutil.copy("/bin/busybox", root / "bin")
    for name in set(run("busybox", "--list").split()) - {"busybox"}:
        if not (root / "bin" / name).exists():
            (root / "bin" / name).symlink_to("busybox")
    shutil.copy(site.tools / "uv", root / "opt/python/bin")
    shutil.copy(site.package("*.whl"), root / "wheels")
    run(site.tools / "pip", "download", "--quiet", "--dest", root / "wheels", "cloudpickle")

    (root / "etc/passwd").write_text(f"ann:x:{NOBODY}:{NOBODY}::/home/ann:/bin/sh\n")
    (root / "etc/group").write_text(f"ann:x:{NOBODY}:\n")
    (root / "tmp").chmod(0o1777)
    run("chown", "-R", f"{NOBODY}:{NOBODY}", root / "home/ann")


def test_the_wheel_runs_the_tutorial_on_an_old_system(site):
    prepare(site)
    # As on a real system of that age, all users can open the device.
    site.root.ok("mknod -m 666 /run/fuse c 10 229; mount --bind /run/fuse /dev/fuse")
    ann = site.shell("ann")
    ann.interpreter = ("unshare", "--mount", "sh", "-ec", ENTER, "sh")
    ann.directory = site.directory / "root/home/ann/project"
    tutorial.copy_project(ann)
    run("chown", "-R", f"{NOBODY}:{NOBODY}", ann.directory)

    ann.ok(INSTALL)
    tutorial.follow(ann)
