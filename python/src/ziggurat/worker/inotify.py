"""File events from inotify, through ctypes."""

import os
import select
import struct

MODIFY, ATTRIB, CLOSE_WRITE, OPEN = 0x2, 0x4, 0x8, 0x20
MOVED_FROM, MOVED_TO, CREATE, DELETE = 0x40, 0x80, 0x100, 0x200
_OVERFLOW = 0x4000
_ONLY_DIRECTORY, _ADD_MASK = 0x1000000, 0x20000000
_EVENT = struct.Struct("iIII")


class Inotify:
    """Watches directories. `is_working` is false if the kernel has refused that."""

    def __init__(self):
        self._names = {}
        self._poll = select.poll()
        try:
            import ctypes

            self._libc = ctypes.CDLL(None)
            self._descriptor = self._libc.inotify_init1(os.O_CLOEXEC | os.O_NONBLOCK)
        except (ImportError, OSError):
            self._descriptor = -1

        self.is_working = self._descriptor >= 0
        if self.is_working:
            self._poll.register(self._descriptor, select.POLLIN)

    def watch(self, path, name, events):
        """The events of the entries in `path` are reported under `name`.

        Returns true if that was not so before.
        """
        if not self.is_working:
            return False
        flags = events | _ONLY_DIRECTORY | _ADD_MASK
        number = self._libc.inotify_add_watch(self._descriptor, os.fsencode(path), flags)
        if number < 0:
            self.is_working = not os.access(path, os.R_OK)
            return False

        names = self._names.setdefault(number, set())
        is_new = name not in names
        names.add(name)
        return is_new

    def has_events(self):
        return not self.is_working or self._poll.poll(0)

    def read(self):
        """Returns the events by path, or `None` if some are missing."""
        events, is_complete = {}, self.is_working
        while self._poll.poll(0):
            content, offset = os.read(self._descriptor, 1 << 16), 0
            while offset < len(content):
                number, mask, _, length = _EVENT.unpack_from(content, offset)
                offset += _EVENT.size + length
                entry = os.fsdecode(content[offset - length : offset].rstrip(b"\0"))

                is_complete &= not mask & _OVERFLOW
                for name in self._names.get(number, ()) if entry else ():
                    path = f"{name}/{entry}"
                    events[path] = events.get(path, 0) | mask
        return events if is_complete else None
