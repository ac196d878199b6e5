"""Exchanges files with the client: applies the client's changes before a call, and sends the call's
changes back.
"""

import io
import os
import shutil
import stat

from . import frames
from .changes import ChangeFinder, FileState
from .claims import ClaimFinder
from .open_files import OpenFiles

# If a file's mtime differs from its ctime by more than this, it was set on purpose.
_SET_TIME_NS = 2_000_000_000


class StaleProcess(Exception):
    """The client has changed a file that this process has open, and that would keep its content."""


class FileExchange:
    """`project` is the project directory on the client. `send` takes a frame's kind and body."""

    def __init__(self, project, layers, send):
        self.project, self.send = project.rstrip("/"), send
        self.root = os.path.dirname(os.environ["ZG_OUTPUT_DIR"])
        # Only an image has the project at `work` instead of in the workspace.
        self.has_work = not os.path.isdir(f"{self.root}/view{self.project}")

        home = os.path.realpath(os.environ.get("HOME", "/"))
        home = home[len(f"{self.root}/view") :] if home.startswith(f"{self.root}/view/") else home
        self.home = home.rstrip("/")
        self.ignored = {f"tmp/{frames.DIRECTORY}", f"view{self.home}/.cache"}
        self.ignored.add(f"view{self.project}" if self.has_work else "work")

        self.finder = ChangeFinder(self.root, layers, self.is_ignored)
        self.finder.take()
        # A sandbox has its own, in which the worker may keep hidden files.
        tops = ["dev/shm"] if self.root == "/zg" and not _visible_names("/dev/shm") else []
        self.scratch_finder = ChangeFinder("/", [], lambda place: "/." in place, tops)
        self.scratch_finder.take()

        self.claims = ClaimFinder()
        self.open_files = OpenFiles(self.root)
        self.open_name = b""
        # The version that each place has come from. The workspace's version is 0.
        self.versions = {}
        # The header and the content of the file that is being received.
        self.incoming = self.content = None

    def is_ignored(self, place):
        if place in self.ignored or place.endswith("/__pycache__"):
            return True
        state = FileState.of(f"{self.root}/{place}")
        if place.startswith("tmp") or not state or not state.is_directory:
            return False

        # Files written into an environment stay on the worker. A project may be one itself.
        marks = [
            f"{self.finder.lower or self.root}/{place}/{name}"
            for name in ("pyvenv.cfg", "conda-meta")
        ]
        is_above = (self.project + "/").startswith(self.path_of(place) + "/")
        return not is_above and any(map(os.path.lexists, marks))

    def path_of(self, place):
        top, slash, rest = place.partition("/")
        return {"view": "", "work": self.project, "tmp": "/tmp"}[top] + slash + rest

    def place_of(self, path):
        if self.has_work and (path + "/").startswith(self.project + "/"):
            return "work" + path[len(self.project) :]
        return "view" + path

    def send_changes(self, is_last=False):
        """Sends what has changed since the last call of this or of `discard_changes`."""
        self.open_files.forget_users()
        if self.scratch_finder.has_events():
            for place, state, _ in self.scratch_finder.take():
                if state and not state.is_directory:
                    self.send_header(frames.TEMPORARY, f"/{place}")
        if not (self.open_files.places or self.finder.has_events() or is_last):
            return

        changes = _without_refreshed_indexes(self.take_changes(is_last))
        for place, state, is_new in sorted(changes, key=_time_of_file):
            if not place.startswith("tmp"):
                self.send_file(place, state, is_new and self.is_claim(place, state))
            elif state and not state.is_directory:
                self.send_header(frames.TEMPORARY, self.path_of(place))
        self.versions.update((it.place, frames.OWN_VERSION) for it in changes)
        self.claims.forget()

        places = sorted(self.open_files.places.values())
        name = os.fsencode(self.path_of(places[0])) if places else b""
        if name != self.open_name:
            self.open_name = name
            self.send(frames.OPEN_FILE, name)

    def discard_changes(self):
        """Lets the client restore what has changed. Returns the paths that a user might miss."""
        self.open_files.forget_users()
        self.scratch_finder.take()

        missed = []
        for place, state, is_new in self.take_changes(False):
            if place.startswith("tmp"):
                continue

            if not (state and state.is_directory):
                self.send_header(frames.SET_UP, self.path_of(place))
                self.versions[place] = frames.OWN_VERSION
            is_of_use = state and state.size or is_new and self.is_claim(place, state)
            if is_of_use and not self.is_setting(place):
                missed.append(self.path_of(place))

        self.claims.forget()
        return missed

    def is_claim(self, place, state):
        is_among_settings = self.is_setting(place.rpartition("/")[0])
        return self.claims.is_claim(f"{self.root}/{place}", state, is_among_settings)

    def is_setting(self, place):
        return self.path_of(place).startswith(f"{self.home}/.")

    def take_changes(self, is_thorough):
        self.open_files.flush()
        used = self.finder.read_events()
        changes = self.finder.take(is_thorough)

        places = [it.place for it in changes] + (used or [])
        places = [
            it for it in places if not it.startswith("tmp") and self.finder.is_changed_file(it)
        ]
        if not places and not self.open_files.places:
            return changes

        self.open_files.update(places)
        for place in self.open_files.written_mappings():
            self.finder.suspect(place, True)
        # Flushing may have changed a file again. It is sent once, in its last state.
        later = self.finder.take()
        again = {it.place for it in later}
        new = {it.place for it in changes if it.is_new}
        earlier = [it for it in changes if not it.state or it.place not in again]
        return earlier + [
            it._replace(is_new=True) if it.state and it.place in new else it for it in later
        ]

    def send_header(self, kind, path, version=0, is_claim=False, mode=0, modified_ns=0):
        mode = stat.S_IMODE(mode)
        header = frames.FILE_HEADER.pack(kind, version, mode, modified_ns, 0, is_claim)
        self.send(frames.FILE, header, os.fsencode(path))

    def send_file(self, place, state, is_claim):
        path = f"{self.root}/{place}"
        about = self.path_of(place), self.versions.get(place, 0), is_claim
        if state is None:
            self.send_header(frames.REMOVED, *about)
        elif state.is_directory:
            self.send_header(frames.DIRECTORY_KIND, *about, os.lstat(path).st_mode)
        elif stat.S_ISLNK(state.mode):
            self.send_header(frames.SYMLINK, *about)
            self.send(frames.DATA, os.fsencode(os.readlink(path)))
        else:
            is_time_set = abs(os.lstat(path).st_ctime_ns - state.modified_ns) > _SET_TIME_NS
            with _open_own(path, state.mode) as file:
                self.send_header(
                    frames.REGULAR, *about, state.mode, is_time_set * state.modified_ns
                )
                while piece := file.read(frames.PIECE_SIZE):
                    self.send(frames.DATA, piece)

    def receive(self, kind, body):
        if kind == frames.FILE:
            place = self.place_of(os.fsdecode(body[frames.FILE_HEADER.size :]))
            self.incoming = place, *frames.FILE_HEADER.unpack_from(body)
            self.content = self.open_incoming()
        elif kind == frames.DATA and self.content is not None:
            self.content.write(body)
        elif kind == frames.FILE_END and self.content is not None:
            self.finish_incoming()

    def open_incoming(self):
        """Returns where the content goes, or `None` if it cannot be used."""
        place, kind, version, _, _, offset, _ = self.incoming
        path = f"{self.root}/{place}"
        is_in_place = kind == frames.REGULAR and self.finder.is_changed_file(place)
        if version and not is_in_place and self.open_files.is_used(place):
            raise StaleProcess
        if kind != frames.REGULAR:
            return io.BytesIO()
        if offset and self.versions.get(place) == frames.OWN_VERSION:
            return None

        # A call may still have it open. Any other file is replaced, without fetching it first.
        if is_in_place:
            os.chmod(path, 0o600)
        else:
            _make_space(path)
        file = open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "wb")
        file.seek(offset)
        return file

    def finish_incoming(self):
        place, kind, version, mode, modified_ns, _, _ = self.incoming
        path = f"{self.root}/{place}"
        if kind == frames.REGULAR:
            with self.content as file:
                file.truncate()
            os.chmod(path, mode)
            os.utime(path, ns=(modified_ns, modified_ns))
        elif kind == frames.SYMLINK:
            _make_space(path)
            os.symlink(self.content.getvalue(), os.fsencode(path))
        elif kind == frames.REMOVED:
            _remove(path)
        elif not os.path.isdir(path) or os.path.islink(path):
            _make_space(path)
            os.mkdir(path)

        self.versions[place] = version
        self.finder.accept(place)
        if place in self.open_files.digests:
            self.open_files.written_mappings()


def _visible_names(directory):
    names = os.listdir(directory) if os.path.isdir(directory) else []
    return [name for name in names if not name.startswith(".")]


def _without_refreshed_indexes(changes):
    """Merely reading a repository changes its index, and nothing else in it."""
    files = [place for place, state, _ in changes if state and not state.is_directory]
    indexes = {place for place in files if place.endswith("/.git/index")}
    written = {it.partition("/.git/")[0] for it in files if "/.git/" in it and it not in indexes}
    refreshed = indexes - {f"{repository}/.git/index" for repository in written}
    return [change for change in changes if change.place not in refreshed]


def _time_of_file(change):
    """Sorts files last, and in the order in which they were written, as `make` expects."""
    state = change.state
    return (1, state.modified_ns) if state and not state.is_directory else (0, 0)


def _open_own(path, mode):
    if mode & stat.S_IRUSR:
        return open(path, "rb", buffering=0)

    os.chmod(path, stat.S_IRUSR)
    try:
        return open(path, "rb", buffering=0)
    finally:
        os.chmod(path, stat.S_IMODE(mode))


def _remove(path):
    state = FileState.of(path)
    if state and state.is_directory:
        shutil.rmtree(path)
    elif state:
        os.remove(path)


def _make_space(path):
    _remove(path)
    os.makedirs(os.path.dirname(path), exist_ok=True)
