"""A slow link between a machine and the server, which counts what crosses it.

The machine has the server's address on its own loopback, where a relay listens. So no traffic can
bypass the count. The relay ends TCP at both sides and does not model slow start: a real link is a
little worse.
"""

import queue
import socket
import threading
import time
from collections.abc import Container
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

# The ports of a server, from doc/operations/networks.md.
PORTS = (7001, 7002, 7101, 7201, 7202, 7700)
CONTENT_PORT = 7202
# Lengths of ZeroMQ's encrypted ping, its pong, and both. They do not count as round trips.
PING_LENGTHS = (40, 42, 82)
# A link with a limited rate buffers the data of this many seconds.
BUFFER_SECONDS = 0.05


@dataclass
class Traffic:
    """The traffic that has crossed a link. "Up" is towards the server."""

    bytes_up: int = 0
    bytes_down: int = 0
    # The longest chain of requests and responses in which each was sent after the previous arrived.
    round_trips: int = 0
    # The same for file contents alone, which a worker's heartbeats do not add to.
    content_round_trips: int = 0
    # ZeroMQ's pings and their replies.
    pings: int = 0
    seconds: float = 0


@dataclass
class Meter:
    """Counts the traffic to some ports. The dictionaries have an entry for each direction."""

    ports: Container
    sent: dict = field(default_factory=lambda: {"up": 0, "down": 0})
    pings: int = 0
    # Number of messages in the longest chain whose last one has arrived.
    chain: dict = field(default_factory=lambda: {"up": 0, "down": 0})


def start_thread(work, *arguments):
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


def shut_down(end):
    with suppress(OSError):
        end.shutdown(socket.SHUT_RDWR)


class Link:
    """`delay` is the time of a round trip in seconds, and `rate` the bytes per second each way.

    A test may change both at any time.
    """

    def __init__(self, machine, server, delay):
        self.delay = delay
        self.rate = None
        self._machine = machine
        self._server = server
        self._lock = threading.Lock()
        self._meters = []
        self._busy_until = {"up": 0, "down": 0}
        self._listeners = []
        self._connections = []

        machine.root.ok(f"ip address add {server.address}/32 dev lo")
        for port in PORTS:
            self.forward(port)

    def forward(self, port):
        """Lets the machine reach this port of the server."""
        with self._machine.network():
            listener = socket.create_server((self._server.address, port))
        self._listeners.append((listener, start_thread(self._accept, listener, port)))

    @contextmanager
    def measure(self):
        """Yields a `Traffic`, which is filled in when the block ends."""
        assert not self._meters, "this link is being measured already"
        traffic = Traffic()
        total = Meter(range(1 << 16))
        content = Meter((CONTENT_PORT,))

        begin = time.monotonic()
        self._meters = [total, content]
        try:
            yield traffic
        finally:
            self._meters = []

        traffic.seconds = time.monotonic() - begin
        traffic.bytes_up = total.sent["up"]
        traffic.bytes_down = total.sent["down"]
        traffic.pings = total.pings
        traffic.round_trips = total.chain["down"] // 2
        traffic.content_round_trips = content.chain["down"] // 2

    def cut(self):
        """Breaks the connections that are open now."""
        for end, _ in list(self._connections):
            shut_down(end)

    def close(self):
        # The listeners come first, so that no further connection is added.
        for sockets in [self._listeners, self._connections]:
            for end, thread in sockets:
                shut_down(end)
                thread.join()

    def _accept(self, listener, port):
        with listener, suppress(OSError):
            while True:
                client, _ = listener.accept()
                self._connections.append((client, start_thread(self._relay, client, port)))

    def _relay(self, client, port):
        with client, suppress(OSError):
            with self._server.network():
                server = socket.create_connection((self._server.address, port))

            with server:
                for end in [client, server]:
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                # TCP's own handshake.
                time.sleep(self.delay)
                down = start_thread(self._pump, server, client, port, "down")
                self._pump(client, server, port, "up")
                down.join()

    def _pump(self, source, sink, port, way):
        """Copies one direction of a connection, until either side closes."""
        in_flight = queue.Queue(maxsize=1024)
        delivery = start_thread(self._deliver, in_flight, sink, way)

        with suppress(OSError):
            while data := source.recv(1 << 18):
                with self._lock:
                    chains = self._count(len(data), port, way)
                    duration = len(data) / self.rate if self.rate else 0
                    sent_at = max(self._busy_until[way], time.monotonic()) + duration
                    self._busy_until[way] = sent_at
                in_flight.put((sent_at + self.delay / 2, data, chains))
                time.sleep(max(0, sent_at - BUFFER_SECONDS - time.monotonic()))

        in_flight.put(None)
        delivery.join()
        shut_down(sink)

    def _count(self, length, port, way):
        """Counts a message. Returns each meter with the length of the chain that it ends."""
        meters = [meter for meter in self._meters if port in meter.ports]
        for meter in meters:
            meter.sent[way] += length
            meter.pings += length in PING_LENGTHS

        if length in PING_LENGTHS:
            return []
        back = "down" if way == "up" else "up"
        return [(meter, meter.chain[back] + 1) for meter in meters]

    def _deliver(self, in_flight, sink, way):
        for due, data, chains in iter(in_flight.get, None):
            time.sleep(max(0, due - time.monotonic()))
            with self._lock:
                for meter, length in chains:
                    meter.chain[way] = max(meter.chain[way], length)
            with suppress(OSError):
                sink.sendall(data)
