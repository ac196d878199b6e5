"""The channels between the supervisor and its child."""

import mmap
import os
import select
import socket
import time

from . import frames

# The child wakes the supervisor after this many bytes, because their socket holds few.
_WAKE_SIZE = 64 << 10
# Bytes that the kernel counts for a message, besides its content.
_MESSAGE_COST = 1_024
# Seconds that the child waits for its output to be read, if a thread keeps writing.
_OUTPUT_SECONDS = 1


class ChildEnds:
    """Made before the fork. Each side then calls its `become_` method."""

    def __init__(self):
        # The frames for the child, as a stream of bytes.
        self.orders, self._child_orders = socket.socketpair()
        # Its frames, each as a message. So its threads and forked processes can send some too.
        self.results, self._child_results = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self.token_reader, self.token_writer = os.pipe()
        self.wake_reader, self.wake_writer = os.pipe()

        pipes = [os.pipe(), os.pipe()]
        self.outputs = [reader for reader, _ in pipes]
        self._output_writers = [writer for _, writer in pipes]
        for descriptor in (self.token_reader, self.wake_writer, *self.outputs):
            os.set_blocking(descriptor, False)

        # When the child has begun to load its current call, and has called it; 0 = it has not.
        self.times = memoryview(mmap.mmap(-1, 16)).cast("d")
        self._unannounced = 0

    def become_supervisor(self):
        self._child_orders.close()
        self.orders.setblocking(False)
        self.results.setblocking(False)

    def receive(self):
        """The next frame of the child, or nothing."""
        try:
            return self.results.recv(2 * frames.PIECE_SIZE)
        except BlockingIOError:
            return b""

    def read_output(self, reader):
        try:
            return os.read(reader, 1 << 20)
        except BlockingIOError:
            return b""

    def become_child(self):
        self.orders.close()
        self.results.close()
        self.orders, self.results = self._child_orders, self._child_results
        for number, writer in enumerate(self._output_writers, 1):
            os.dup2(writer, number)

        self._unread_output = select.poll()
        for reader in self.outputs:
            self._unread_output.register(reader, select.POLLIN)

    def descriptors(self):
        """The descriptors that the child uses."""
        own = (self.orders.fileno(), self.results.fileno(), self.wake_writer)
        return {1, 2, *own, *self.outputs, *self._output_writers}

    def send(self, kind, *parts):
        """The supervisor passes it on within moments."""
        self._unannounced += self.results.send(frames.frame(kind, *parts)) + _MESSAGE_COST
        if self._unannounced >= _WAKE_SIZE:
            self.wake()

    def wake(self):
        """Makes the supervisor pass on all frames at once."""
        self._unannounced = 0
        try:
            os.write(self.wake_writer, b"\0")
        except BlockingIOError:
            pass

    def wait_until_output_is_read(self):
        if not self._unread_output.poll(0):
            return
        end = time.monotonic() + _OUTPUT_SECONDS
        while self._unread_output.poll(0) and time.monotonic() < end:
            time.sleep(0.00005)

    def take_token(self):
        """The number of the next call that may run, or -1."""
        try:
            return frames.NUMBER.unpack(os.read(self.token_reader, frames.NUMBER.size))[0]
        except BlockingIOError:
            return -1
