"""The process that runs the calls of an executor's chunk, one after the other."""

import atexit
import mmap
import os
import pickle
import signal
import sys
import time
import traceback

from . import forwarding, frames, leftovers, live
from .program import ClientProgram, mapped_input

# Seconds that the threads or programs of calls may take to end, when the process exits.
_LEFTOVER_SECONDS = 30


class Child:
    def __init__(self, ends, mounter, sees_detached):
        self.ends, self.mounter, self.pid = ends, mounter, os.getpid()
        self.sees_detached = sees_detached
        ends.become_child()
        self.program = None
        self.leftovers = leftovers.ProgramFinder()
        # The token that was taken last.
        self.token = -1
        self.function = None

        self.blobs = os.path.join(os.environ["TMPDIR"], frames.DIRECTORY)
        os.makedirs(self.blobs)

    def run(self):
        """Never returns."""
        try:
            received = bytearray()
            while content := self.ends.orders.recv(256 << 10):
                received += content
                for kind, body in frames.take_frames(received):
                    self.obey(kind, body)
            self.leave()
        except SystemExit as error:
            print(error, file=sys.stderr)
        except BaseException:
            traceback.print_exc()
        finally:
            flush_output()
            os._exit(1)

    def obey(self, kind, body):
        if kind == frames.CALLS:
            self.run_calls(body)
        elif kind == frames.SETUP:
            self.set_up(pickle.loads(body[frames.SETUP_HEADER.size :]))
        elif kind == frames.BLOB:
            with open(self.blob_path(body[: frames.BLOB_NAME_SIZE].decode()), "ab") as file:
                file.write(body[frames.BLOB_NAME_SIZE :])
        elif kind == frames.FORGET:
            os.remove(self.blob_path(body.decode()))

    def blob_path(self, name):
        return os.path.join(self.blobs, name)

    def read_blob(self, name):
        """A private mapping of a blob, which came through the stream or is an input."""
        if not os.path.exists(self.blob_path(name)):
            return mapped_input(name)
        with open(self.blob_path(name), "rb") as file:
            return mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY)

    def warn(self, text):
        self.ends.send(frames.WARNING, text[:2_000].encode(errors="replace"))

    def set_up(self, setup):
        self.program = ClientProgram(setup, self.read_blob, self.warn)
        if not self.sees_detached:
            self.warn(
                "the workers' Python has no ctypes, so programs that calls start in the background "
                "are killed without notice when their process exits"
            )

        self.program.import_script()
        forwarding.replace_handlers(setup["logging"], self.ends.send)
        if self.mounter:
            live.attach(self.mounter)
        self.end_output()
        self.ends.send(frames.IMPORTED)

        self.program.initialize()
        self.leftovers.exempt_servers()
        self.end_output()
        self.ends.send(frames.READY)
        self.ends.wake()

    def end_output(self):
        flush_output()
        self.ends.wait_until_output_is_read()

    def run_calls(self, body):
        first, _ = frames.CALLS_HEADER.unpack_from(body)
        calls = pickle.loads(body[frames.CALLS_HEADER.size :])
        for number, (function, arguments) in enumerate(calls, first):
            self.function = function or self.function
            if self.token < number:
                self.token = self.ends.take_token()
            if self.token == number:
                self.run_call(number, arguments)
        self.ends.wake()

    def run_call(self, number, arguments):
        times = self.ends.times
        times[0] = time.monotonic()
        try:
            function, positional, named = self.program.load_call(self.function, arguments)
            # Its duration excludes the imports, which only the first call causes.
            begin = times[1] = time.monotonic()
            value = function(*positional, **named)
            times[1] = 0
            is_ok, content = True, self.program.dumps(value)
        except BaseException as error:
            begin, times[1] = times[0], 0
            self.leave_if_forked(error)
            is_ok, content = False, self.program.describe(error)
        self.leave_if_forked(None)

        has_programs = self.leftovers.has_programs()
        self.end_output()

        end = len(content) - len(content) % frames.PIECE_SIZE
        for offset in range(0, end, frames.PIECE_SIZE):
            self.ends.send(frames.PART, content[offset : offset + frames.PIECE_SIZE])
        header = frames.RESULT_HEADER.pack(number, is_ok, time.monotonic() - begin, has_programs)
        self.ends.send(frames.RESULT, header, content[end:])
        times[0] = 0

    def leave_if_forked(self, error):
        """Ends a process that a call has forked, which must not continue with the next call."""
        if os.getpid() != self.pid:
            has_code = isinstance(error, SystemExit) and isinstance(error.code, int)
            os._exit(error.code if has_code else int(error is not None))

    def leave(self):
        """Ends as an ordinary process does, but without the slow teardown of its modules."""
        if self.program:
            if not _ends_in_time(_join_threads):
                self.report_leftover("a thread")
            atexit._run_exitfuncs()
            if not _ends_in_time(self.leftovers.wait, self.ends.descriptors()):
                names = {f"'{it.name}'" for it in self.leftovers.found}
                self.report_leftover(f"the program {', '.join(sorted(names))}")
            self.program.report_failures()
        self.end_output()
        self.ends.send(frames.BYE)
        os._exit(0)

    def report_leftover(self, what):
        """Makes `shutdown` raise."""
        text = (
            f"{what} was still running {_LEFTOVER_SECONDS} s after the last call, so its files may "
            "be incomplete. Wait for it in the call, or end it with atexit"
        )
        self.ends.send(frames.ERROR, text.encode())


class _Late(BaseException):
    """No `except OSError` catches it, as it would `TimeoutError`."""


def _ends_in_time(wait, *arguments):
    def abandon(*_):
        raise _Late

    signal.signal(signal.SIGALRM, abandon)
    signal.alarm(_LEFTOVER_SECONDS)
    try:
        wait(*arguments)
        signal.alarm(0)
    except _Late:
        return False
    return True


def _join_threads():
    if "threading" in sys.modules:
        sys.modules["threading"]._shutdown()


def flush_output():
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except (AttributeError, OSError, ValueError):
            pass
