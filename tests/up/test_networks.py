"""Servers with several networks, or only IPv6: peers use the address that responds."""

import subprocess
from contextlib import ExitStack

import pytest

from lab import Machine, Person, until


@pytest.fixture
def add_machine(programs):
    with ExitStack() as cleanup:
        yield lambda name: cleanup.enter_context(Machine(name, programs))


def connect(head, other, head_address, other_address):
    """Gives two machines a network of their own."""
    cable = f"{other.name} type veth peer name eth0 netns {other.pid}"
    with head.network():
        subprocess.run(["ip", "link", "add", *cable.split()], check=True)

    for machine, device, address in [
        (head, other.name, head_address),
        (other, "eth0", other_address),
    ]:
        at_once = "nodad" if ":" in address else ""
        machine.root.ok(
            f"ip address add {address} dev {device} {at_once} && ip link set {device} up"
        )


def run_a_job(head, node, laptop):
    node.root.write({"invitation": head.root.ok("zg invite worker -o -")})
    node.root.start("worker", "zg join invitation", "ready:")
    until("the worker is up", lambda: head.root.nodes("worker"))

    ann = laptop.shell("ann", "ann", Person)
    ann.write(
        {
            "../invitation": head.root.ok("zg -q user add ann > /dev/null && cat ann.invitation"),
            "data": "hello\n",
        }
    )
    ann.ok("zg login ~/invitation")
    ann.ok("zg -q run --get . -- cp data copy && cat copy", "hello\n")
    assert "no problems" in ann.ok("zg doctor")


@pytest.mark.ci
@pytest.mark.parametrize(
    "options", ["", pytest.param("--address 10.1.0.1", marks=pytest.mark.slow)]
)
def test_a_head_node_serves_its_public_and_its_private_network(add_machine, options):
    head, node, laptop = map(add_machine, ["head", "node", "laptop"])
    connect(head, laptop, "10.1.0.1/24", "10.1.0.2/24")
    connect(head, node, "10.2.0.1/24", "10.2.0.2/24")
    head.root.start("server", f"zg server init {options}", "ready:")

    # Like Docker's bridge, an address of the head leads to another cluster from the node.
    node.root.ok("ip address add 10.1.0.1/32 dev lo")
    stranger = node.shell("stranger", "mal")
    stranger.start("server", "zg server init", "ready:")
    run_a_job(head, node, laptop)


@pytest.mark.ci
def test_a_name_may_have_only_an_ipv6_address(add_machine):
    head, node, laptop = map(add_machine, ["head", "node", "laptop"])
    connect(head, laptop, "fd00:1::1/64", "fd00:1::2/64")
    connect(head, node, "fd00:2::1/64", "fd00:2::2/64")
    laptop.root.ok("echo fd00:1::1 head.example >> /etc/hosts")
    node.root.ok("echo fd00:2::1 head.example >> /etc/hosts")

    head.root.start("server", "zg server init --address head.example", "ready:")
    run_a_job(head, node, laptop)


@pytest.mark.ci
def test_a_server_with_a_loopback_address_is_not_reachable_from_elsewhere(add_machine):
    head = add_machine("head")
    head.root.start("server", "zg server init --address 127.0.0.1", "ready:")

    addresses = [line.split()[3] for line in head.root.ok("ss -ltnH").splitlines()]
    assert len(addresses) == 6 and all(it.startswith("127.0.0.1:") for it in addresses), addresses
