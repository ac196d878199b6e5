"""Machines, clusters and users for tests. `tests/README.md` shows how to use them."""

from .capabilities import require_machines, require_packages, require_programs, require_root
from .cluster import KINDS, Cluster, DevCluster
from .machine import Host, Machine
from .shell import CommandFailed, Person, Shell, TimedOut, Tmux, stop, until
from .software import REPOSITORY, copy_venv, make_venv
from .ssh import SshSite

__all__ = [
    "KINDS",
    "REPOSITORY",
    "Cluster",
    "CommandFailed",
    "DevCluster",
    "Host",
    "Machine",
    "Person",
    "Shell",
    "SshSite",
    "TimedOut",
    "Tmux",
    "copy_venv",
    "make_venv",
    "require_machines",
    "require_packages",
    "require_programs",
    "require_root",
    "stop",
    "until",
]
