"""Streams while their relay, the leader or their worker dies."""

import hashlib
import os
from subprocess import PIPE

import pytest

from lab import Cluster, until

PIECE_SIZE = 1 << 20
KILL_NODES = "kill -KILL $(pgrep ^zg)"


@pytest.fixture(scope="module")
def cluster(programs):
    with Cluster(programs) as cluster:
        cluster.add_servers(2)
        yield cluster


def kill_each_server(cluster):
    """Kills one server after the other, with its master and storage. Yields while each is down.

    So the relay and the leader are among them.
    """
    for machine in cluster.servers:
        machine.root.run(KILL_NODES)
        cluster.servers[machine].wait()
        yield

        line = "zg server init" if machine is cluster.server else "zg join server.invitation"
        cluster.servers[machine] = machine.root.start("server", line, "ready:")
        until("it is back", lambda: len(cluster.operator.nodes("storage")) == 3)


def test_a_gigabyte_arrives_unchanged_while_its_relay_is_killed(cluster, ann):
    client = ann.spawn("exec zg -q run -- sha256sum", stdin=PIPE, stdout=PIPE)
    digest, noise = hashlib.sha256(), os.urandom(2 * PIECE_SIZE)

    def send(count):
        for _ in range(count):
            start = int.from_bytes(digest.digest()[:2])
            piece = noise[start : start + PIECE_SIZE]
            digest.update(piece)
            client.stdin.write(piece)

    send(250)
    for _ in kill_each_server(cluster):
        send(250)

    output, _ = client.communicate(timeout=120)
    assert (client.returncode, output.decode()) == (0, f"{digest.hexdigest()}  -\n")
