"""Ten machines as network namespaces, of an ordinary user: they become a cluster, move, and lose
their DNS server.
"""

import shutil
import socket

import pytest

from lab import CommandFailed, stop, until
from site_of_test import NOBODY, run

pytestmark = pytest.mark.packages

NAMES = [*(f"server{number}" for number in range(3)), *(f"worker{number}" for number in range(7))]
AS_NOBODY = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]


class Network:
    def __init__(self, site):
        self.root = site.root
        site.root.ok(
            "ip link add bridge type bridge; ip address add 10.77.0.1/16 dev bridge; "
            "ip link set bridge up"
        )

        # The DNS server never answers.
        with site.network():
            self.dns = socket.socket(type=socket.SOCK_DGRAM)
        self.dns.bind(("10.77.0.1", 53))
        site.replace_file("/etc/resolv.conf", "nameserver 10.77.0.1\n")
        self.hosts = site.replace_file("/etc/hosts", "")

        self.addresses = {}
        self.machines = {}
        for name in NAMES:
            site.root.ok(f"""ip netns add {name}
                ip link add {name} type veth peer name eth0 netns {name}
                ip link set {name} master bridge up; ip -n {name} link set eth0 up
                ip -n {name} link set lo up""")
            on_it = [
                "nsenter",
                f"--net=/run/netns/{name}",
                "unshare",
                "--uts",
                "sh",
                "-c",
                f'hostname {name}; exec "$@"',
                "sh",
            ]
            self.machines[name] = site.shell(name, prefix=[*on_it, *AS_NOBODY], USER="nobody")
            shutil.chown(self.machines[name].home, NOBODY, NOBODY)
            self.move(name, 1)

    def move(self, name, subnet):
        self.addresses[name] = f"10.77.{subnet}.{NAMES.index(name) + 1}"
        self.root.ok(
            f"ip -n {name} address flush eth0; "
            f"ip -n {name} address add {self.addresses[name]}/16 dev eth0"
        )
        self.publish()

    def publish(self):
        self.hosts.write_text(
            "".join(f"{address} {name}\n" for name, address in self.addresses.items())
        )


def copy(name, source, target):
    run("chown", str(NOBODY), shutil.copy(source.home / name, target.home))


def test_ten_machines_join_move_and_lose_a_server(site):
    network = Network(site)
    machines = network.machines
    first = machines["server0"]
    running = {}

    running["server0"] = first.start("zg", "zg server init --address server0")
    until("the first server is ready", lambda: "ready:" in first.log("zg"))
    first.ok("zg invite server --uses 2")
    first.ok("zg invite worker --uses 8")
    for name in NAMES[1:]:
        kind = name.rstrip("0123456789")
        copy(f"{kind}.invitation", first, machines[name])
        running[name] = machines[name].start("zg", f"zg join {kind}.invitation --address {name}")
    assert len(running) + 2 == 12, "commands so far"
    until("all nodes are up", lambda: len(first.nodes()) == 16, ignoring=CommandFailed)

    # A fourth storage node has no name, and the operator works on another machine.
    first.ok("zg invite storage; zg key add")
    desk, mover = machines["worker0"], machines["worker1"]
    copy("operator.invitation", first, desk)
    copy("storage.invitation", first, mover)
    # The machines share their homes, in which a job without a project would run in place.
    desk.ok("zg login operator.invitation; mkdir job; echo kept >job/data")
    storage = mover.start("storage", "zg join storage.invitation")
    until("it is up", lambda: len(desk.nodes("storage")) == 4)
    desk.ok("cd job; zg run --name before --array 1-200 --input data -- cp data result")

    for process in [storage, *(running[name] for name in NAMES[:3])]:
        stop(process)
    for name in [*NAMES[:3], "worker1"]:
        network.move(name, 2)
    for name in NAMES[:3]:
        running[name] = machines[name].start("zg", "zg server run")
    storage = mover.start("storage", "zg join storage.invitation")
    until("all nodes are up again", lambda: len(desk.nodes()) == 17, ignoring=CommandFailed)
    # Its old record counts as up until it registers again.
    moved = f"tcp://{network.addresses['worker1']}:7201"
    until(
        "it has its new address",
        lambda: moved in [node["endpoint"] for node in desk.nodes("storage")],
        seconds=20,
    )
    desk.ok("cd job; zg run --input job:before -- sh -c 'cat before/*/result'", "kept\n" * 200)

    # The first server is lost, and so is its name. The other two restart while its lookups hang.
    running["server0"].kill()
    del network.addresses["server0"]
    network.publish()
    for name in NAMES[1:3]:
        stop(running[name])
        running[name] = machines[name].start("zg", "zg server run")
    until(
        "the other two have a leader",
        lambda: len(desk.nodes("master")) == 2,
        seconds=30,
        ignoring=CommandFailed,
    )
    desk.ok("cd job; echo new >data; zg run --array 1-50 --input data -- cat data", "new\n" * 50)
    machines["worker2"].fails(
        "zg join worker.invitation --dir again",
        "tcp://server0+10.77.1.1:7001",
        "ask for a new invitation",
    )
