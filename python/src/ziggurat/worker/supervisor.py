"""The program of an executor's chunk: connects its stream to the child that runs the calls.

So a call has an ordinary process, without threads or signal handlers of ours. The supervisor passes
the child's output on, enforces the time limit, and reports how the child has ended.

Short calls are queued ahead. Each has a token in a pipe, which the child takes before it starts the
call. If a call turns out to be slow, the supervisor takes the remaining tokens, and returns their
calls to the client.
"""

import array
import os
import select
import signal
import socket
import sys
import time

from . import frames, leftovers, live
from .child import Child
from .ends import ChildEnds

# Seconds for which the results of short calls are collected, while further calls are queued.
_COLLECT_SECONDS = 0.02
# Seconds between the checks of a long call, and after which the calls behind it are returned.
_CHECK_SECONDS = 0.1
_SLOW_SECONDS = 0.25
# Seconds that a process waits for its setup.
_SETUP_SECONDS = 60
# Bytes that wait for the child, before the stream is no longer read.
_BACKLOG_MAX = 8 << 20
_FRAMES_PER_WRITE_MAX = 128
_READ_SIZE = 256 << 10


def main():
    mounter = live.take_mounter()
    # In a container, the stream is standard output too, and standard error is the only log.
    is_contained = sys.argv[1:] == ["contained"]
    stream = os.dup(0), os.dup(1 if is_contained else 0)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    if is_contained:
        os.dup2(2, 1)

    adopts_orphans = leftovers.adopt_orphans()
    ends = ChildEnds()
    pid = os.fork()
    if pid == 0:
        for descriptor in stream:
            os.close(descriptor)
        Child(ends, mounter, adopts_orphans).run()

    if mounter:
        mounter.close()
    Supervisor(stream, ends, pid, is_live=bool(mounter)).run()


def _write_all(descriptor, content):
    view = memoryview(content)
    while view:
        view = view[os.write(descriptor, view) :]


class Supervisor:
    def __init__(self, stream, ends, pid, is_live):
        self.input, self.output = stream
        self.is_live = is_live
        self.ends, self.pid = ends, pid
        ends.become_supervisor()
        signal.signal(signal.SIGCHLD, lambda *_: None)
        signal.set_wakeup_fd(ends.wake_writer, warn_on_full_buffer=False)

        self.from_client, self.to_client, self.to_child = bytearray(), [], bytearray()
        self.idle_seconds, self.time_limit = _SETUP_SECONDS, 0
        self.active_at = time.monotonic()
        # Number of the calls that have neither a result nor were returned. The setup counts too.
        self.open_count = 0
        # True if the child has sent nothing for a while, so that its next frame is not held back.
        self.is_quiet = True
        self.is_leaving = self.has_left = self.is_late = False

    def run(self):
        while True:
            readable = self.wait()
            status = self.reap()
            ended = status is not None

            if self.input in readable:
                self.read_client()
            if not ended:
                self.check_timers()
                self.write_child()
            self.read_child(self.ends.outputs if ended else readable)
            if ended:
                self.end(status)
            self.write_client()

    def wait(self):
        readers = [self.ends.wake_reader, *self.ends.outputs]
        if self.is_quiet:
            readers.append(self.ends.results)
        if len(self.to_child) < _BACKLOG_MAX and not self.has_left:
            readers.append(self.input)

        timeout = _CHECK_SECONDS if self.open_count else min(self.idle_seconds, 1)
        writers = [self.ends.orders] if self.to_child else []
        readable, _, _ = select.select(
            readers, writers, [], timeout if self.is_quiet else _COLLECT_SECONDS
        )
        if self.ends.wake_reader in readable:
            os.read(self.ends.wake_reader, 4_096)
        return readable

    def reap(self):
        """The status of the child, if it has ended. Other children are programs of its calls."""
        while True:
            pid, status = os.waitpid(-1, os.WNOHANG)
            if pid in (0, self.pid):
                return status if pid else None

    def read_client(self):
        try:
            content = os.read(self.input, _READ_SIZE)
        except ConnectionResetError:
            content = b""
        if not content:
            sys.exit("the executor that submitted this job has exited")

        self.active_at = time.monotonic()
        self.from_client += content
        for kind, body in frames.take_frames(self.from_client):
            if kind == frames.CALLS:
                self.add_tokens(*frames.CALLS_HEADER.unpack_from(body))
            if kind == frames.LEAVE:
                self.leave()
            elif not self.is_leaving:
                self.to_child += frames.frame(kind, body)
                if kind == frames.SETUP:
                    self.idle_seconds, self.time_limit = frames.SETUP_HEADER.unpack_from(body)
                    self.open_count += 1

    def add_tokens(self, first, count):
        tokens = array.array("Q", range(first, first + count)).tobytes()
        if self.is_leaving:
            self.to_client.append(frames.frame(frames.RETURNED, tokens))
        else:
            self.open_count += count
            _write_all(self.ends.token_writer, tokens)

    def return_calls(self):
        try:
            tokens = os.read(self.ends.token_reader, 1 << 20)
        except BlockingIOError:
            return
        self.open_count -= len(tokens) // frames.NUMBER.size
        self.to_client.append(frames.frame(frames.RETURNED, tokens))

    def leave(self):
        self.is_leaving = True
        self.return_calls()

    def check_timers(self):
        now = time.monotonic()
        loaded_at, called_at = self.ends.times
        if loaded_at and now - loaded_at > _SLOW_SECONDS:
            self.return_calls()
        if called_at and 0 < self.time_limit < now - called_at and not self.is_late:
            self.is_late = True
            os.kill(self.pid, signal.SIGKILL)
        if not self.open_count and now - self.active_at > self.idle_seconds:
            self.leave()

    def write_child(self):
        try:
            if self.to_child:
                del self.to_child[: self.ends.orders.send(self.to_child)]
            if self.is_leaving and not self.to_child:
                self.ends.orders.shutdown(socket.SHUT_WR)
        except BlockingIOError:
            pass
        except OSError:
            # The child has ended.
            self.to_child.clear()

    def read_child(self, readable):
        """Queues the frames of the child, and then its output.

        The child sends a result only when its output was read. So output follows the results of all
        earlier calls, and comes before the result of its own call.
        """
        count = 0
        while message := self.ends.receive():
            kind = message[frames.HEADER.size - 1]
            # The client learns of the exit only after it, when mapped files have been written.
            if kind != frames.BYE:
                self.to_client.append(message)
            self.open_count -= kind in (frames.RESULT, frames.READY)
            self.has_left |= kind == frames.BYE

            count += 1
            if count % _FRAMES_PER_WRITE_MAX == 0:
                self.write_client()

        self.is_quiet = count == 0 or not self.open_count
        if count:
            self.active_at = time.monotonic()

        for number, reader in enumerate(self.ends.outputs, 1):
            if reader in readable and (content := self.ends.read_output(reader)):
                self.to_client.append(frames.frame(frames.OUTPUT, bytes([number]), content))
                _write_all(number, content)

    def write_client(self):
        if self.is_live and self.to_client:
            live.wait_for_closed_files()
        try:
            _write_all(self.output, b"".join(self.to_client))
        except OSError:
            if not self.has_left:
                sys.exit("the executor that submitted this job has exited")
        self.to_client.clear()

    def end(self, status):
        if self.has_left:
            self.to_client.append(frames.frame(frames.BYE))
        else:
            if self.is_late:
                why = f"took longer than {self.time_limit:g} s"
            elif os.WIFSIGNALED(status):
                why = f"ended with signal {os.WTERMSIG(status)}"
            else:
                why = f"ended with exit code {os.WEXITSTATUS(status)}"

            # If the whole chunk is being stopped, this process is next, and no call is to blame.
            if os.WIFSIGNALED(status) and os.WTERMSIG(status) == signal.SIGTERM:
                time.sleep(1)
            was_running = self.ends.times[0] > 0
            self.to_client.append(frames.frame(frames.ENDED, bytes([was_running]), why.encode()))
            if was_running:
                print(f"the process of a call {why}", file=sys.stderr, flush=True)

        self.write_client()
        has_failures = os.path.exists(os.environ["ZG_ERROR_FILE"])
        os._exit(0 if self.has_left and not has_failures else 1)
