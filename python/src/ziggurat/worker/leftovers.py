"""The programs that calls have left running.

They may still write files. So a process that exits waits for them, and the client learns with each
result whether the loss of the process would end one.
"""

import fcntl
import gc
import io
import os
import select
import stat
import time
from typing import NamedTuple

_PR_SET_CHILD_SUBREAPER = 36
_POLL_SECONDS = 0.02
# Command-line fragments of helpers that only work while a call waits for them.
_HELPERS = (
    b"multiprocessing.resource_tracker",
    b"multiprocessing.forkserver",
    b"joblib.externals.loky",
)


def adopt_orphans():
    """Keeps detached programs below this process. Returns false if that is impossible."""
    try:
        import ctypes

        return ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0
    except (ImportError, OSError):
        return False


class Program(NamedTuple):
    pid: int
    parent: int
    name: str

    def is_helper(self):
        # A child of a fork server has the same command line, but is the user's.
        try:
            with open(f"/proc/{self.pid}/cmdline", "rb") as file:
                command = file.read()
        except OSError:
            return False
        return self.parent == os.getpid() and any(name in command for name in _HELPERS)

    def reads_pipe(self):
        try:
            return stat.S_ISFIFO(os.stat(f"/proc/{self.pid}/fd/0").st_mode)
        except OSError:
            return False


class ProgramFinder:
    def __init__(self):
        # The ids of the programs that do not count, together with all below them.
        self.servers = set()
        self.found = []
        self.last_pid = None
        try:
            self.counter = os.open("/proc/sys/kernel/ns_last_pid", os.O_RDONLY)
        except OSError:
            self.counter = None

    def exempt_servers(self):
        """Called after the initializer. Its programs count only if calls can feed them data."""
        self.servers = {it.pid for it in self.find() if not it.reads_pipe() and not it.is_helper()}

    def has_programs(self):
        # Most calls start nothing, and reading the counter is much cheaper than a search.
        try:
            last_pid = os.pread(self.counter, 32, 0)
        except (OSError, TypeError):
            last_pid = None

        if self.found or last_pid is None or last_pid != self.last_pid:
            self.found = [it for it in self.find() if not it.is_helper()]
        self.last_pid = last_pid
        return bool(self.found)

    def wait(self, own_descriptors):
        """Returns when all have ended. Many do so only when this process closes its pipes."""
        # One scan can miss a program that is started meanwhile by one that then ends.
        self.found = self.find() or self.find()
        if not self.found:
            return
        outputs = _close_inputs(own_descriptors)

        while self.found:
            # If nobody reads, its writer would block forever. Any other may still finish its work.
            for descriptor in set(filter(_is_full, outputs)):
                _close(descriptor)
                outputs.remove(descriptor)

            time.sleep(_POLL_SECONDS)
            self.found = self.find() or self.find()

    def find(self):
        """The other processes below the supervisor."""
        children = {}
        for program in _all_programs():
            children.setdefault(program.parent, []).append(program)

        found = []
        parents = [os.getppid()]
        while parents:
            below = [it for it in children.pop(parents.pop(), ()) if it.pid not in self.servers]
            parents += [it.pid for it in below]
            found += [it for it in below if it.pid != os.getpid()]
        return found


def _all_programs():
    for pid in filter(str.isdigit, os.listdir("/proc")):
        try:
            with open(f"/proc/{pid}/stat", errors="replace") as file:
                name, _, rest = file.read().partition("(")[2].rpartition(")")
            state, parent = rest.split()[:2]
        except (OSError, ValueError):
            continue
        if state != "Z":
            yield Program(int(pid), int(parent), name)


def _close_inputs(own_descriptors):
    """Closes all descriptors that lead to other programs, and returns the pipes that come from
    them.
    """
    inputs, outputs = [], []
    for descriptor in {*map(int, os.listdir("/proc/self/fd"))} - own_descriptors:
        try:
            mode = os.fstat(descriptor).st_mode
            access = fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE
        except OSError:
            continue
        if stat.S_ISFIFO(mode) and access == os.O_RDONLY:
            outputs.append(descriptor)
        elif stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode) or os.isatty(descriptor):
            inputs.append(descriptor)

    for file in gc.get_objects():
        if issubclass(type(file), (io.TextIOWrapper, io.BufferedWriter)):
            try:
                if file.fileno() in inputs:
                    file.flush()
            except (AttributeError, OSError, ValueError):
                pass

    for descriptor in inputs:
        _close(descriptor)
    return outputs


def _is_full(pipe):
    try:
        writer = os.open(f"/proc/self/fd/{pipe}", os.O_WRONLY | os.O_NONBLOCK)
    except OSError:
        return False

    writable = select.poll()
    writable.register(writer, select.POLLOUT)
    is_full = not writable.poll(0)
    os.close(writer)
    return is_full


def _close(descriptor):
    """The number stays in use, because its object may still be written to or closed."""
    null = os.open(os.devnull, os.O_RDWR)
    os.dup2(null, descriptor)
    os.close(null)
