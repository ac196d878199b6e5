"""A machine with the unpacked tarball of `cargo xtask dist`.

It reaches no other machine, so downloads run outside of it, with `run`.
"""

import subprocess
from pathlib import Path

from lab import Machine, Shell, require_root
from lab.capabilities import SYSTEM_PATH
from lab.software import conda_environment

NOBODY = 65534


def run(*command, **options):
    """Runs a command outside of the machine, and returns its output."""
    return subprocess.check_output(command, stdin=subprocess.DEVNULL, text=True, **options)


class Site(Machine):
    def __init__(self, target):
        require_root()
        self.packages = target / "dist"
        # Has uv and pip.
        self.tools = target / "dist-tools/bin"
        # Downloads that are kept for the next run.
        self.cache = target / "deploy-cache"
        super().__init__("site", parent="/tmp", is_bare=True)

    def package(self, pattern):
        found = list(self.packages.glob(pattern))
        assert found, f"no {pattern} in {self.packages}: run `cargo xtask dist`"
        return max(found, key=lambda path: path.stat().st_mtime)

    def unpack(self):
        (self.directory / "ziggurat").mkdir()
        run(
            "tar",
            "xzf",
            self.package("*.tar.gz"),
            "--strip-components=1",
            "-C",
            self.directory / "ziggurat",
        )
        self.path = f"{self.directory}/ziggurat/bin:{SYSTEM_PATH}"

    def conda(self, name, *packages):
        """Returns an environment with packages of conda-forge."""
        return conda_environment(self.cache / name, *packages)

    def shell(self, home, user="root", kind=None, prefix=(), **variables):
        """Returns a shell whose bash is started by the command `prefix`."""
        shell = super().shell(home, user, kind or SiteShell, **variables)
        shell.interpreter = (*prefix, *shell.interpreter)
        return shell

    def replace_file(self, path, text):
        """Covers a file on this machine. Returns the file that is seen there."""
        own = self.directory / Path(path).name
        own.write_text(text)
        self.root.ok(f"mount --bind {own} {path}")
        return own


class SiteShell(Shell):
    """Runs long scripts, and stops each at its first failure."""

    interpreter = ("bash", "-ec")
    timeout = 900

    def expect_once_each(self, job, count):
        """Checks a job whose chunks print their numbers.

        Returns how many of them were started again.
        """
        self.ok(f"zg job wait {job} --timeout 14m")
        chunks = self.json(f"chunk list {job}", "chunks")
        assert [chunk["state"] for chunk in chunks] == ["finished"] * count, len(chunks)
        printed = sorted(map(int, self.ok(f"zg job logs {job}").split()))
        assert printed == list(range(1, count + 1)), printed
        return sum(chunk["attempt"] > 1 for chunk in chunks)
