"""Machines, clusters and users for tests. `tests/README.md` shows how to use them."""

from .cluster import KINDS, Cluster, DevCluster
from .machine import Host, Machine, require_root
from .shell import Person, Shell, stop, until
from .software import REPOSITORY, copy_venv, make_venv
from .ssh import SshSite

__all__ = [
    "KINDS",
    "REPOSITORY",
    "Cluster",
    "DevCluster",
    "Host",
    "Machine",
    "Person",
    "Shell",
    "SshSite",
    "copy_venv",
    "make_venv",
    "require_root",
    "stop",
    "until",
]
