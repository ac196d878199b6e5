"""Finds the files that have changed in this chunk, whichever library or program has written them.

A *place* is a path relative to `/zg`. With an overlay, the worker has given us its upper directory,
which has only what was changed, and its lower one. So the workspace itself is never walked, which
would make the client list all of it. Without one, the files are copies, and all of them are
watched.
"""

import filecmp
import os
import stat
import time
from typing import NamedTuple, Optional

from . import inotify

# The directories in which a change matters.
_TOPS = ("view", "work", "tmp")
_WRITES = inotify.MODIFY | inotify.CREATE | inotify.MOVED_TO
_OTHERS = inotify.ATTRIB | inotify.CLOSE_WRITE | inotify.OPEN | inotify.DELETE | inotify.MOVED_FROM
# Seconds after which a file gets another time when it is written again.
_TICK_SECONDS = 0.01


class FileState(NamedTuple):
    mode: int
    size: int
    modified_ns: int
    inode: int

    @classmethod
    def of(cls, path):
        """`None` if there is no file, symlink or directory."""
        try:
            found = os.lstat(path)
        except (FileNotFoundError, NotADirectoryError, PermissionError):
            return None
        if stat.S_ISDIR(found.st_mode):
            return cls(stat.S_IFDIR, 0, 0, 0)
        if stat.S_ISREG(found.st_mode) or stat.S_ISLNK(found.st_mode):
            return cls(found.st_mode, found.st_size, found.st_mtime_ns, found.st_ino)
        return None

    @property
    def is_directory(self):
        return self.mode == stat.S_IFDIR


class Change(NamedTuple):
    place: str
    # `None` = removed.
    state: Optional[FileState]
    is_new: bool = False


class ChangeFinder:
    """`is_ignored` takes a place. Everything below an ignored directory is ignored too."""

    def __init__(self, root, layers, is_ignored, tops=_TOPS):
        self.root, self.is_ignored, self.tops = root, is_ignored, tops
        self.upper, self.lower = [f"/proc/{os.getpid()}/fd/{it}" for it in layers] or (root, None)
        self.events = inotify.Inotify()
        # The last state of the places that were examined, by directory and name.
        self.known = {}
        # The inodes of the watched directories.
        self.watched = {}
        # Places that may have changed, with true if they certainly have.
        self.suspects = {}
        self.is_incomplete = True

        self.events.watch(self.upper, ".", inotify.CREATE | inotify.MOVED_TO)

    def has_events(self):
        return self.suspects or self.events.has_events()

    def read_events(self):
        """Returns the places that have been used, or `None` if they are unknown."""
        events = self.events.read()
        self.is_incomplete |= events is None
        for place, mask in (events or {}).items():
            if not place.startswith("./"):
                self.suspect(place, mask & inotify.MODIFY)
            elif place[2:] in self.tops:
                self.suspect(place[2:], False)
        return None if self.is_incomplete else list(self.suspects)

    def suspect(self, place, is_certain):
        self.suspects[place] = self.suspects.get(place) or bool(is_certain)

    def take(self, is_thorough=False):
        """Returns the changes, in the order to apply them."""
        self.read_events()
        suspects, self.suspects = self.suspects, {}
        is_thorough, self.is_incomplete = is_thorough or self.is_incomplete, False

        changes = []
        for place in sorted(suspects):
            self.examine(place, suspects[place], False, changes)
        for place in self.tops if is_thorough else ():
            self.examine(place, False, True, changes)

        if changes and not self.events.is_working:
            time.sleep(_TICK_SECONDS)
        return changes

    def is_changed_file(self, place):
        state = FileState.of(f"{self.upper}/{place}")
        return state is not None and stat.S_ISREG(state.mode)

    def accept(self, place):
        """Records the current state of a place and of its parent directories."""
        above = place.rpartition("/")[0]
        if above and above not in self.watched:
            self.accept(above)

        state = FileState.of(f"{self.root}/{place}")
        if not state or not state.is_directory:
            self.remove(place, [])
        self.remember(place, state)
        if state and state.is_directory:
            self.watch(place)

        self.read_events()
        self.suspects.pop(place, None)

    def remember(self, place, state):
        above, _, name = place.rpartition("/")
        self.known.setdefault(above, {})[name] = state

    def last_state(self, place):
        above, _, name = place.rpartition("/")
        known = self.known.get(above, {})
        if name in known or self.lower is None or place.startswith("tmp/"):
            return known.get(name)
        return FileState.of(f"{self.lower}/{place}")

    def examine(self, place, is_certain, is_thorough, changes):
        above, _, name = place.rpartition("/")
        is_touched = name in self.known.get(above, ()) or os.path.lexists(f"{self.upper}/{place}")
        if not is_touched or self.is_ignored(place):
            return

        before, state = self.last_state(place), FileState.of(f"{self.root}/{place}")
        if before and (not state or state.is_directory != before.is_directory):
            self.remove(place, changes)
        if state and (is_certain and not state.is_directory or self.differs(place, before, state)):
            changes.append(Change(place, state, is_new=not before))
        self.remember(place, state)

        if state and state.is_directory and (self.watch(place) or is_thorough):
            for name in sorted(self.names_in(place)):
                self.examine_child(f"{place}/{name}", is_thorough, changes)

    def differs(self, place, before, state):
        above, _, name = place.rpartition("/")
        if not before or state.is_directory or name in self.known.get(above, ()):
            return state != before

        # It has just reached the upper directory: by a mere open for writing, or in place of a file
        # with the same size and time.
        old, new = f"{self.lower}/{place}", f"{self.root}/{place}"
        if state._replace(inode=0) != before._replace(inode=0):
            return True
        if stat.S_ISLNK(state.mode):
            return os.readlink(old) != os.readlink(new)
        return not filecmp.cmp(old, new, shallow=False)

    def examine_child(self, place, is_thorough, changes):
        if os.path.lexists(f"{self.root}/{place}"):
            self.examine(place, False, is_thorough, changes)
        elif self.last_state(place) and not self.is_ignored(place):
            self.remove(place, changes)

    def names_in(self, place):
        """The names in a directory that may have changed."""
        names = {*_list(f"{self.upper}/{place}"), *self.known.get(place, ())}
        # An overlay counts one link for a directory that it merges. Any other has replaced the
        # lower one.
        is_merged = _link_count(f"{self.root}/{place}") == 1 != _link_count(f"{self.upper}/{place}")
        if self.lower and not is_merged and not place.startswith("tmp"):
            names.update(_list(f"{self.lower}/{place}"))
        return names

    def remove(self, place, changes):
        before = self.last_state(place)
        if before and before.is_directory:
            names = set(self.known.get(place, ()))
            names.update(_list(f"{self.lower}/{place}") if self.lower else ())
            for name in sorted(names):
                self.remove(f"{place}/{name}", changes)

        if before:
            changes.append(Change(place, None))
        self.remember(place, None)
        self.watched.pop(place, None)

    def watch(self, place):
        """Returns true if this directory was not watched yet."""
        try:
            inode = os.lstat(f"{self.upper}/{place}").st_ino
        except OSError:
            return False

        # A new directory may have got the inode of a deleted one, so the kernel decides.
        is_new = self.events.watch(f"{self.upper}/{place}", place, _WRITES)
        if not place.startswith("tmp"):
            self.events.watch(f"{self.root}/{place}", place, _WRITES | _OTHERS)
        is_new |= self.watched.get(place) != inode
        self.watched[place] = inode
        return is_new


def _list(path):
    try:
        return os.listdir(path)
    except (FileNotFoundError, NotADirectoryError, PermissionError):
        return []


def _link_count(path):
    try:
        return os.lstat(path).st_nlink
    except OSError:
        return 0
