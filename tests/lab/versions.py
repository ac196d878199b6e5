"""Other versions of `zg`: other builds, and edited copies of the program."""

import os
import subprocess


def _install(machine, program):
    """Replaces the machine's `zg` as a package manager does: running processes keep theirs."""
    new = machine.bin / "zg.new"
    new.write_bytes(program)
    new.chmod(0o755)
    os.replace(new, machine.bin / "zg")


def install(programs, machine):
    _install(machine, (programs / "zg").read_bytes())


def install_newer(programs, machine, name="new"):
    """Installs another build of this version, which counts as newer. Its name ends with `.name`."""
    _install(machine, (programs / "zg").read_bytes() + f"\nbuild suffix: {name}".encode())


def install_older(programs, machine):
    """Installs a `zg` whose version begins with 0.0. It is only good for being refused."""
    version = subprocess.check_output([programs / "zg", "--version"]).split()[-1]
    major, minor, rest = version.split(b".", 2)
    older = b"0.0." + rest + b"1" * (len(major) + len(minor) - 2)
    _install(machine, (programs / "zg").read_bytes().replace(version, older))
