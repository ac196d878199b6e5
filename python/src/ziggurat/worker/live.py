"""Switches a process from the snapshot of the workspace to the client's current files.

Modules keep coming from the snapshot, so that all processes of an executor run the code from its
start. They have their usual paths, because programs look for their data beside them.
"""

import contextlib
import fcntl
import mmap
import os
import socket
import sys
from importlib import machinery, util

# The snapshot, with the client's absolute paths below it.
_SNAPSHOT = "/zg/view"
# A directory that is live once the others are.
_PROJECT = "/zg/work"

_LOADERS = [
    (machinery.ExtensionFileLoader, machinery.EXTENSION_SUFFIXES),
    (machinery.SourceFileLoader, machinery.SOURCE_SUFFIXES),
    (machinery.SourcelessFileLoader, machinery.BYTECODE_SUFFIXES),
]


def take_mounter():
    """The socket on which the live files are requested, or `None` if this job has none."""
    descriptor = os.environ.pop("ZG_ATTACH_DESCRIPTOR", None)
    if descriptor is None:
        return None
    os.set_inheritable(int(descriptor), False)
    return socket.socket(fileno=int(descriptor))


def attach(mounter):
    """See `ATTACH_DESCRIPTOR` in `crates/sandbox/src/process/live.rs`."""
    directory = os.getcwd()
    with mounter, mounter.makefile("rb") as replies:
        mounter.sendall(b"\0")
        reply = replies.read()
    if reply != b"\0":
        sys.exit(reply.decode(errors="replace") or "the client's files were not mounted")
    os.chdir(directory)

    devices = _live_devices()
    _reopen_written_files(devices)
    _protect_written_mappings(devices)

    def find_in_snapshot(path):
        with contextlib.suppress(OSError):
            if os.stat(path).st_dev in devices and os.path.isdir(_SNAPSHOT + os.path.abspath(path)):
                return _SnapshotFinder(os.path.abspath(path))
        raise ImportError

    sys.path_hooks.insert(0, find_in_snapshot)
    sys.meta_path.append(_NewModuleFinder)
    sys.path_importer_cache.clear()


def wait_for_closed_files():
    """Returns when the client has released the locks of the files that calls have closed.

    `close` does not wait for that. See `list_attributes` in `crates/live/src/mount/attributes.rs`.
    """
    with contextlib.suppress(OSError):
        os.listxattr(_PROJECT)


def _live_devices():
    with open("/proc/self/mountinfo", errors="replace") as mounts:
        numbers = {line.split()[2] for line in mounts if " - fuse zg-live " in line}
    return {os.makedev(*map(int, number.split(":"))) for number in numbers}


def _is_live(path, devices):
    """True if this path is in a live directory now. It need not exist there."""
    while not os.path.exists(path):
        path = os.path.dirname(path)
    return os.stat(path).st_dev in devices


def _reopen_written_files(devices):
    """A call's writes to a file that the import has left open would be lost with the snapshot.

    So appends continue on the live file, and any other write fails.
    """
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        link = f"/proc/self/fd/{descriptor}"
        if not os.path.isfile(link) or os.stat(link).st_nlink == 0:
            continue
        flags = fcntl.fcntl(descriptor, fcntl.F_GETFL)
        path = os.readlink(link)
        if flags & os.O_ACCMODE == os.O_RDONLY or not _is_live(path, devices):
            continue

        new = None
        if flags & os.O_APPEND:
            with contextlib.suppress(OSError):
                new = os.open(path, flags | os.O_CREAT, 0o666)
        if new is None:
            new = os.open(link, os.O_RDONLY)
        os.lseek(new, os.lseek(descriptor, 0, os.SEEK_CUR), os.SEEK_SET)
        os.dup2(new, descriptor, inheritable=os.get_inheritable(descriptor))
        os.close(new)


def _protect_written_mappings(devices):
    """The same holds for a shared mapping. A write to it now ends the process with SIGSEGV."""
    with open("/proc/self/maps", errors="surrogateescape") as lines:
        mappings = [line.rstrip("\n").split(maxsplit=5) for line in lines]

    for addresses, permissions, *_, path in mappings:
        has_file = path.startswith("/") and not path.endswith(" (deleted)")
        if permissions == "rw-s" and has_file and _is_live(path, devices):
            import ctypes

            start, end = (int(it, 16) for it in addresses.split("-"))
            size = ctypes.c_size_t(end - start)
            ctypes.CDLL(None).mprotect(ctypes.c_void_p(start), size, mmap.PROT_READ)


class _SnapshotFinder(machinery.FileFinder):
    """Finds the modules of a live directory in the snapshot."""

    def __init__(self, directory):
        super().__init__(_SNAPSHOT + directory, *_LOADERS)
        self.live = machinery.FileFinder(directory, *_LOADERS)

    def find_spec(self, name, target=None):
        spec = super().find_spec(name, target)
        if spec is None:
            return None

        directories = spec.submodule_search_locations
        directories = directories and [it[len(_SNAPSHOT) :] for it in directories]
        if not isinstance(spec.loader, machinery.SourceFileLoader):
            spec.submodule_search_locations = directories
            return spec

        path = spec.origin[len(_SNAPSHOT) :]
        return util.spec_from_file_location(
            name, path, loader=_SnapshotLoader(name, path), submodule_search_locations=directories
        )

    def invalidate_caches(self):
        super().invalidate_caches()
        self.live.invalidate_caches()


class _SnapshotLoader(machinery.SourceFileLoader):
    def path_stats(self, path):
        return super().path_stats(_SNAPSHOT + path)

    def get_data(self, path):
        # `pkgutil.get_data` reads other files too.
        is_code = path in (self.path, util.cache_from_source(self.path))
        return super().get_data(_SNAPSHOT + path if is_code else path)

    def set_data(self, path, data, **options):
        super().set_data(_SNAPSHOT + path, data, **options)


class _NewModuleFinder:
    """Finds the modules that were created after the executor's start."""

    @staticmethod
    def find_spec(name, directories=None, target=None):
        for directory in sys.path if directories is None else directories:
            finder = sys.path_importer_cache.get(directory or os.getcwd())
            spec = isinstance(finder, _SnapshotFinder) and finder.live.find_spec(name, target)
            if spec:
                return spec
        return None
