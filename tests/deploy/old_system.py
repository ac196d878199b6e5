"""An ordinary user installs the wheel in a system with glibc 2.17 and without libzmq, and follows the tutorial."""

import shutil
import subprocess

from site_of_test import NOBODY, REPOSITORY, run

INSIDE = """
test "$(getconf GNU_LIBC_VERSION)" = "glibc 2.17"
test -z "$(find / -xdev -name 'libzmq*')"
cd
LD_LIBRARY_PATH=/opt/python/lib uv tool install --quiet --no-index --find-links /wheels --python /opt/python/bin/python3 ziggurat
.local/bin/zg version
python3 -m venv venv
venv/bin/pip install --quiet --no-index --find-links /wheels ziggurat
WHEEL_IS_INSTALLED=1 venv/bin/python /source/tests/deploy/tutorial.py venv/bin
"""


def prepare(site):
    root = site.folder / "root"
    (system,) = site.conda("glibc", "sysroot_linux-64=2.17").glob("*/sysroot")
    run("cp", "-a", system, root)
    for name in ["bin", "dev", "etc", "home/ann", "opt", "old", "proc", "sys", "tmp", "wheels"]:
        (root / name).mkdir(parents=True, exist_ok=True)
    run("cp", "-a", site.conda("python", "python=3.11", "pip"), root / "opt/python")
    shutil.copy("/bin/busybox", root / "bin")
    for name in set(run("busybox", "--list").split()) - {"busybox"}:
        if not (root / "bin" / name).exists():
            (root / "bin" / name).symlink_to("busybox")
    shutil.copy(site.tools / "uv", root / "opt/python/bin")
    shutil.copy(site.package("*.whl"), root / "wheels")
    run(site.tools / "pip", "download", "--quiet", "--dest", root / "wheels", "cloudpickle")
    for part in ["doc", "examples", "tests/deploy"]:
        shutil.copytree(REPOSITORY / part, root / "source" / part)
    (root / "etc/passwd").write_text(f"ann:x:{NOBODY}:{NOBODY}::/home/ann:/bin/sh\n")
    (root / "etc/group").write_text(f"ann:x:{NOBODY}:\n")
    (root / "tmp").chmod(0o1777)
    run("chown", f"{NOBODY}:{NOBODY}", root / "home/ann")


def check(site):
    # A process that is only in a chroot cannot create user namespaces.
    enter = """mount --bind . .; cd "$PWD"; for d in dev proc sys; do mount --rbind /$d $d; done
               pivot_root . old; /bin/umount -l /old
               exec /bin/su ann -c 'PATH=/opt/python/bin:/bin:/usr/bin HOME=/home/ann sh -ec "$INSIDE"'"""
    variables = {"PATH": site.path, "INSIDE": INSIDE}
    subprocess.run(["unshare", "--mount", "sh", "-ec", enter], cwd=site.folder / "root", env=variables, check=True)
