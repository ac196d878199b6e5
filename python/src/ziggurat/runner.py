"""Runs a batch of calls on a worker. `wave.py` sends this file with each job.

A child process runs the calls. This process passes its output on, notes which call has written
what, and enforces the time limit. So a call has an ordinary process, without threads or signal
handlers of ours.

The input `calls` has pickles, and ends with their places: that of the setup last, and that of chunk
N N places before it. The output is a sequence of pickled records, each written as soon as it is
known:

    ("warning", text)                   the script could not be imported
    ("ready",)                          the initializer has returned
    ("call", is_ok, pickle, seconds)    a call has returned a value, or raised an exception
    ("done",)                           no further call was started
    ("ended", why)                      the process has ended before that
    ("appended", path, bytes, is_new)   calls have added this to a file of the folder
    ("logs", outputs, errors)           what each call has printed
"""

import atexit
import io
import mmap
import os
import pickle
import select
import struct
import sys
import time

# The directory of our inputs, and the name of our output.
DIRECTORY = ".ziggurat"
RESULTS = ".~results"
# The offset and length of a pickle.
PLACE = struct.Struct("<QQ")
# What the child tells its parent: the length of the complete records, when it is to be killed (0 =
# never), and whether it has finished its calls.
_PROGRESS = struct.Struct("Qd?")
# Seconds that the child may take to exit, for example because a call has left a thread running.
_EXIT_SECONDS = 2
# Bytes of each stream that are sent to the client. The job keeps all of them.
_LOG_SIZE_MAX = 16 << 20
_TRACEBACKS_MAX = 3


def _input(name):
    return os.path.join(os.environ["ZG_INPUT_DIR"], DIRECTORY, name)


def _read(offset, length):
    with open(_input("calls"), "rb") as file:
        file.seek(offset)
        return pickle.loads(file.read(length))


def _part(number):
    """The setup for 0, and otherwise the batch of this chunk."""
    with open(_input("calls"), "rb") as file:
        file.seek(-PLACE.size * (number + 1), os.SEEK_END)
        return _read(*PLACE.unpack(file.read(PLACE.size)))


def _mapped(name):
    """A private view of a stored buffer. Only the pages that are used are fetched."""
    with open(_input(name), "rb") as file:
        return mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY)


def _report(text):
    """Adds to the end of the chunk's standard error, whose last line `zg job explain` shows."""
    with open(os.environ["ZG_ERROR_FILE"], "a", errors="replace") as file:
        file.write(text.rstrip("\n") + "\n")


def _flush():
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except (AttributeError, OSError, ValueError):
            pass


class _Main:
    """Stands for the client's `__main__`."""

    def __reduce__(self):
        return __import__, ("__main__",)


class Appends:
    """Finds the files of the folder that Python has only appended to, such as logs.

    Many processes can add to those.
    """

    def __init__(self):
        # The length that each file had before; `None` = it did not exist. Rewritten files are not
        # listed.
        self.folder, self.lengths, self.rewritten = os.getcwd() + "/", {}, set()
        sys.addaudithook(self.on_event)

    def on_event(self, event, arguments):
        if (
            event == "open"
            and not isinstance(arguments[0], int)
            and arguments[2] & (os.O_WRONLY | os.O_RDWR)
        ):
            path = os.path.realpath(os.fsdecode(arguments[0]))
            if not arguments[2] & os.O_APPEND or arguments[2] & (os.O_TRUNC | os.O_RDWR):
                self.rewritten.add(path)
            elif path.startswith(self.folder) and path not in self.lengths:
                self.lengths[path] = os.path.getsize(path) if os.path.isfile(path) else None
        elif event in ("os.remove", "os.rename", "os.truncate"):
            paths = [path for path in arguments[:2] if isinstance(path, (str, bytes, os.PathLike))]
            self.rewritten.update(os.path.realpath(os.fsdecode(path)) for path in paths)

    def take(self):
        """Yields the records, and deletes the files so that they are no results."""
        for path, length in list(self.lengths.items()):
            name = path[len(self.folder) :]
            original = os.path.join(os.environ["ZG_INPUT_DIR"], name)
            # Another program may have made or changed the file before.
            is_as_sent = length == (os.path.getsize(original) if os.path.isfile(original) else None)
            if is_as_sent and path not in self.rewritten and os.path.isfile(path):
                with open(path, "rb") as file:
                    file.seek(length or 0)
                    yield "appended", name, file.read(), length is None
                os.remove(path)


class Child:
    """Runs the calls."""

    def __init__(self, setup, results, progress, marker):
        self.setup, self.results, self.progress, self.marker = setup, results, progress, marker
        # A call may close or redirect the standard streams.
        self.streams = [os.dup(1), os.dup(2)]
        self.pid, self.length, self.failures = os.getpid(), 0, []
        self.main = sys.modules["__main__"] = type(sys)("__main__")
        # The names of the global variables that the initializer has set or used.
        self.kept = set()
        self.function_place = self.function = None

    def run(self, budget, calls):
        self.resemble_client()
        # In a directory that all machines share, the files are where they belong.
        appends = Appends() if os.path.samefile(".", os.environ["ZG_SCRATCH_DIR"]) else None
        if self.setup["imports_script"] and hasattr(self.main, "__file__"):
            self.import_script()
        self.end_log()

        if self.setup["initializer"]:
            before = dict(vars(self.main))
            initializer, arguments = self.load(self.setup["initializer"])
            initializer(*arguments)
            self.kept = {
                name
                for name, value in vars(self.main).items()
                if before.get(name, before) is not value
            }
        self.write("ready")

        count, spent = 0, 0.0
        while count < len(calls) and spent <= budget:
            spent += self.call(*calls[count], is_first=count == 0)
            count += 1
        if self.failures:
            _report(f"{len(self.failures)} of {count} calls failed: {self.failures[0]}")
        self.write("done")
        self.progress[:] = _PROGRESS.pack(self.length, time.monotonic() + _EXIT_SECONDS, True)

        # The end of an ordinary process, without the slow teardown of its modules. A local pool
        # skips that too.
        if "threading" in sys.modules:
            sys.modules["threading"]._shutdown()
        atexit._run_exitfuncs()
        _flush()
        self.progress[:] = _PROGRESS.pack(self.length, 0, True)

        for record in appends.take() if appends else []:
            self.write(*record, is_done=True)
        os._exit(0)

    def resemble_client(self):
        sys.argv, self.main.__package__ = self.setup["argv"], self.setup["package"]
        folder = self.setup["folder"].rstrip("/") + "/"

        def moved(path):
            return (
                os.path.join(os.getcwd(), path[len(folder) :]).rstrip("/")
                if (path + "/").startswith(folder)
                else path
            )

        first = [moved(path) for path, is_first in self.setup["path"] if is_first]
        last = [moved(path) for path, is_first in self.setup["path"] if not is_first]
        # The first entry has our own code.
        sys.path[1:] = first + [path for path in sys.path[1:] if path and path not in first] + last
        # A process that `multiprocessing` spawns imports this file.
        if self.setup["script"] and os.path.exists(moved(self.setup["script"])):
            self.main.__file__ = moved(self.setup["script"])

    def import_script(self):
        from cloudpickle import cloudpickle

        self.main.__name__, sys.modules["__mp_main__"] = "__mp_main__", self.main
        try:
            with open(self.main.__file__, "rb") as file:
                exec(compile(file.read(), self.main.__file__, "exec"), vars(self.main))
        except (Exception, SystemExit) as error:
            self.write(
                "warning",
                "the workers run without a part of what the script sets up, which fails there: "
                f"{error!r}",
            )
        self.main.__name__ = "__main__"
        for name, number in self.setup["classes"].items():
            if getattr(getattr(self.main, name, None), "__module__", None) == "__mp_main__":
                cloudpickle._lookup_class_or_track(number, getattr(self.main, name))
        # With the seed of the script, all processes would draw the same numbers.
        for name in ("random", "numpy.random"):
            if name in sys.modules:
                sys.modules[name].seed()

    def end_log(self):
        _flush()
        for stream in self.streams:
            os.write(stream, self.marker)

    def load(self, pickled):
        parts, buffers = pickled
        kept = (
            {name: value for name, value in vars(self.main).items() if name in self.kept}
            if self.kept
            else {}
        )
        content = b"".join(_mapped(part) if isinstance(part, str) else part for part in parts)
        value = pickle.loads(content, buffers=map(_mapped, buffers))
        # A function brings the global variables that it uses, but the initializer has set them for
        # this process.
        vars(self.main).update(kept)
        return value

    def publish(self, value):
        """Gives a function or class of the script its name, so that `multiprocessing` can pickle
        it.
        """
        named = value if isinstance(value, (type, type(_read))) else type(value)
        if (
            named.__module__ == "__main__"
            and named.__qualname__.isidentifier()
            and named.__qualname__ not in self.kept
        ):
            setattr(self.main, named.__qualname__, named)

    def call(self, function_place, arguments, is_first):
        """Runs a call, and returns its duration.

        That excludes the imports, which the first one causes.
        """
        begin = time.monotonic()
        try:
            if function_place != self.function_place:
                self.function_place = None
                self.function = self.load(_read(*function_place))
                self.function_place = function_place
            positional, named = self.load(arguments)
            for value in (self.function, *positional, *named.values()):
                self.publish(value)

            now, limit = time.monotonic(), self.setup["time_limit"]
            begin = now if is_first else begin
            self.progress[:] = _PROGRESS.pack(self.length, now + limit if limit else 0, False)
            value = self.function(*positional, **named)
            self.progress[:] = _PROGRESS.pack(self.length, 0, False)
            is_ok, content = True, self.dumps(value)
        except BaseException as error:
            self.leave_if_forked(error)
            is_ok, content = False, self.describe(error)
        self.leave_if_forked(None)

        self.end_log()
        seconds = time.monotonic() - begin
        self.write("call", is_ok, content, seconds)
        return seconds

    def leave_if_forked(self, error):
        """Ends a process that a call has forked, which must not go on with the batch."""
        if os.getpid() != self.pid:
            os._exit(
                error.code
                if isinstance(error, SystemExit) and isinstance(error.code, int)
                else int(bool(error))
            )

    def dumps(self, value):
        if value is None or type(value) in (bool, int, float, str, bytes):
            return pickle.dumps(value)
        import operator

        import cloudpickle

        classes = self.setup["classes"]

        class Pickler(cloudpickle.CloudPickler):
            def reducer_override(self, value):
                # By value, it would replace the methods of the client's class with copies.
                if (
                    isinstance(value, type)
                    and value.__module__ in ("__main__", "__mp_main__")
                    and value.__qualname__ in classes
                ):
                    return operator.attrgetter(value.__qualname__), (_Main(),)
                return super().reducer_override(value)

        file = io.BytesIO()
        Pickler(file).dump(value)
        return file.getvalue()

    def describe(self, error):
        """The pickle of the pickled exception, if it can be pickled, and of its traceback."""
        import traceback

        text = "".join(traceback.format_exception(type(error), error, error.__traceback__.tb_next))
        self.failures.append(
            traceback.format_exception_only(type(error), error)[-1].strip().splitlines()[0]
        )
        if len(self.failures) <= _TRACEBACKS_MAX:
            _report(text)
        try:
            content = self.dumps(error)
        except Exception:
            content = b""
        return pickle.dumps((content, self.failures[-1], text))

    def write(self, *record, is_done=False):
        self.length += self.results.write(pickle.dumps(record))
        self.results.flush()
        self.progress[:] = _PROGRESS.pack(self.length, 0, is_done)


class Stream:
    """A standard stream of the child.

    The child ends the output of the script, and that of each call, with a marker.
    """

    def __init__(self, number, marker):
        self.number, self.marker = number, marker
        self.reader, self.writer = os.pipe()
        self.logs, self.size = [bytearray()], 0

    def fileno(self):
        return self.reader

    def copy(self):
        """Passes on what the pipe holds, and returns its length.

        One read takes all of it, so no marker is split.
        """
        content = os.read(self.reader, 1 << 20)
        for position, piece in enumerate(content.split(self.marker)):
            if position > 0:
                self.logs.append(bytearray())
            if piece and self.size <= _LOG_SIZE_MAX:
                self.size += len(piece)
                rest = f"\n[for the rest, see: zg job logs {os.environ['ZG_JOB_NUMBER']}]\n" * (
                    self.size > _LOG_SIZE_MAX
                )
                self.logs[-1] += piece + rest.encode()
            while piece:
                piece = piece[os.write(self.number, piece) :]
        return len(content)


def _watch(pid, streams, progress):
    """Copies the output of the child until it has ended.

    Returns its status, and whether it was killed for being late.
    """
    streams, is_late, begin = list(streams), False, time.monotonic()
    while True:
        ended, status = os.waitpid(pid, os.WNOHANG)
        for stream in select.select(streams, [], [], 0 if ended else 0.05 if streams else 0.001)[0]:
            length = stream.copy()
            if length == 0:
                streams.remove(stream)
            elif length < 1024 and not ended:
                # Otherwise each short call would wake this process.
                time.sleep(min((time.monotonic() - begin) / 100, 0.01))
        if ended:
            return status, is_late
        if not is_late and 0 < _PROGRESS.unpack(progress)[1] < time.monotonic():
            is_late = True
            os.kill(pid, 9)


def main():
    setup = _part(0)
    if setup["version"] != tuple(sys.version_info[:2]):
        versions = [
            ".".join(map(str, version[:2])) for version in (sys.version_info, setup["version"])
        ]
        sys.exit(
            "the worker runs Python {}, but the calls are from Python {}. "
            "Choose it with python=PATH".format(*versions)
        )

    results = open(os.path.join(os.environ["ZG_OUTPUT_DIR"], RESULTS), "ab")
    progress = mmap.mmap(-1, _PROGRESS.size)
    marker = os.urandom(12)
    streams = [Stream(1, marker), Stream(2, marker)]

    pid = os.fork()
    for stream in streams:
        if pid == 0:
            os.dup2(stream.writer, stream.number)
            os.close(stream.reader)
        os.close(stream.writer)
    if pid == 0:
        Child(setup, results, progress, marker).run(*_part(int(os.environ["ZG_CHUNK"])))

    status, is_late = _watch(pid, streams, progress)
    length, _, is_done = _PROGRESS.unpack(progress)
    results.truncate(length)
    if not is_done:
        how = (
            f"signal {os.WTERMSIG(status)}"
            if os.WIFSIGNALED(status)
            else f"exit code {os.WEXITSTATUS(status)}"
        )
        why = f"took longer than {setup['time_limit']:g} s" if is_late else f"ended with {how}"
        pickle.dump(("ended", why), results)
        if length > 0:
            _report(f"the process of a call {why}")

    pickle.dump(("logs", *([bytes(log) for log in stream.logs[1:]] for stream in streams)), results)
    results.close()
    os._exit(0 if is_done and not os.path.exists(os.environ["ZG_ERROR_FILE"]) else 1)
