"""The files that calls have left open.

Their buffers are flushed after each call. Memory-mapped files are compared by their
content, because no event reports such writes.
"""

import gc
import hashlib
import io
import os
import stat
import weakref


class OpenFiles:
    def __init__(self, root):
        self.root = root
        # The open places, by the device and inode of each.
        self.places = {}
        # The last digest of each mapped place.
        self.digests = {}
        self.mapped = set()
        # The descriptors whose file objects were looked for.
        self.searched = set()
        self.objects = weakref.WeakSet()
        self.object_count = 0
        # The identities of all open files and the names of all mapped ones; `None` = unknown.
        self.users = None

    def forget_users(self):
        self.users = None

    def is_used(self, place):
        """True if this process has the file open or mapped, even if only for reading."""
        path = f"{self.root}/{place}"
        if os.path.islink(path) or not (identity := _identity(path)):
            return False

        if self.users is None:
            descriptors = map(int, os.listdir("/proc/self/fd"))
            self.users = {*map(_identity, descriptors), *_mapped_names(b" ")}
        return identity in self.users or os.path.basename(place) in self.users

    def flush(self):
        for file in list(self.objects):
            try:
                file.flush()
            except (OSError, ValueError):
                self.objects.discard(file)

    def update(self, used):
        """Finds out which of the `used` places are open, and which others no longer are."""
        descriptors = _writable_descriptors()
        before, self.places = self.places, {}
        for place in {*before.values(), *used} if descriptors else ():
            if (identity := _identity(f"{self.root}/{place}")) in descriptors:
                self.places[identity] = place

        current = {(identity, descriptors[identity]) for identity in self.places}
        # A file may have been closed and opened again with the same descriptor.
        if current - self.searched or current and len(self.objects) != self.object_count:
            self.find_objects()
        self.searched = current

        names = _mapped_names(b" rw-s ") if self.places else ()
        mapped = [it for it in self.places.values() if os.path.basename(it) in names]
        self.digests = {**dict.fromkeys(mapped), **self.digests}
        self.mapped = set(mapped)

    def find_objects(self):
        self.objects.clear()
        for file in gc.get_objects():
            if issubclass(type(file), io.IOBase):
                try:
                    if _identity(file.fileno()) in self.places:
                        self.objects.add(file)
                except Exception:
                    pass
        self.flush()
        self.object_count = len(self.objects)

    def written_mappings(self):
        """The mapped places whose content has changed since the last call of this."""
        written = []
        for place, before in list(self.digests.items()):
            self.digests[place] = _digest(f"{self.root}/{place}")
            if before not in (None, self.digests[place]):
                written.append(place)
            if place not in self.mapped:
                del self.digests[place]
        return written


def _identity(file):
    try:
        found = os.stat(file)
    except OSError:
        return None
    return (found.st_dev, found.st_ino) if stat.S_ISREG(found.st_mode) else None


def _writable_descriptors():
    """The regular files that this process has open for writing, with their descriptors."""
    descriptors = {}
    for name in os.listdir("/proc/self/fd"):
        try:
            is_writable = os.lstat(f"/proc/self/fd/{name}").st_mode & stat.S_IWUSR
        except OSError:
            continue
        if is_writable and (identity := _identity(int(name))):
            descriptors[identity] = int(name)
    return descriptors


def _mapped_names(permissions):
    with open("/proc/self/maps", "rb") as maps:
        lines = [line for line in maps if permissions in line]
    return {os.fsdecode(line.rstrip(b"\n").rpartition(b"/")[2]) for line in lines}


def _digest(path):
    digest = hashlib.blake2b()
    try:
        with open(path, "rb") as file:
            while piece := file.read(1 << 20):
                digest.update(piece)
    except OSError:
        pass
    return digest.digest()
