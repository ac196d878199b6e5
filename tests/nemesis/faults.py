"""The cluster of the nemesis, and the faults that can be injected into it.

A fault is a generator. It injects the fault, yields the machine and the seconds for which the fault
lasts, and then repairs it.
"""

import random
from functools import partial

from lab import Cluster, CommandFailed, until

SERVER_DIR = "/var/lib/ziggurat/server"
SERVER_ROLES = ["master", "loadbalancer", "storage"]
# Files of 2 GiB, 1 GiB, and so on down to 4 KiB, except those that do not fit.
FILL = """for power in $(seq 31 -1 12); do
    fallocate -l $((1 << power)) ballast$power || rm -f ballast$power
done"""
# Three workers are broken for good, and a gang needs two more.
WORKERS = 5
WORKER_OPTIONS = "--cpus 2 --dir /scratch/worker"

MASTER_PORT = "tcp dport 7001 drop"
LOAD_BALANCER_PORT = "tcp dport 7101 drop"
STORAGE_PORTS = "tcp dport 7201-7202 drop"
LOSS = "numgen random mod 100 < 10 drop"
FIREWALL = """nft 'table inet nemesis {{
    chain incoming {{ type filter hook input priority 0; iifname {device} {incoming}; }}
    chain outgoing {{ type filter hook output priority 0; oifname {device} {outgoing}; }}
}}'"""


class Target(Cluster):
    """Three servers and Ann's workers. Each node has its own disk, which can be filled."""

    def __init__(self, programs, seed):
        super().__init__(programs, workers=0, rootless=True)
        self.chance = random.Random(seed)
        # The machines whose fault never heals.
        self.broken = set()

    def start(self):
        self.add_servers(2)
        for machine in self.servers:
            self._move_server_to_disks(machine)

        self.worker_processes = {}
        for number in range(1, WORKERS + 1):
            machine = self.add_machine(f"worker{number}", shares={"/team": self.laptop})
            move_to_own_disk(machine, "/scratch")
            self.worker_processes[machine] = self.join(machine, WORKER_OPTIONS)
        self.observer = self.login("ann")

    def _move_server_to_disks(self, machine):
        self.servers[machine].terminate()
        self.servers[machine].wait()
        for role in SERVER_ROLES:
            move_to_own_disk(machine, f"{SERVER_DIR}/{role}")
        self.servers[machine] = machine.root.start("server", "zg server run", "ready:")

    def choose(self, role):
        """Returns the machine and node of the leader, primary, a storage node or a busy worker."""
        machines = {machine.name: machine for machine in [*self.servers, *self.workers]}

        def candidates():
            return [
                node
                for node in self.observer.nodes(role)
                if machines[node["name"]] not in self.broken
                and (role == "storage" or is_working(node))
            ]

        nodes = until(f"a {role} is working", candidates, ignoring=CommandFailed)
        node = self.chance.choice(sorted(nodes, key=lambda node: node["name"]))
        return machines[node["name"]], node

    def wait_until_repaired(self):
        expected = len(SERVER_ROLES) * len(self.servers.keys() - self.broken)
        expected += len({*self.workers} - self.broken)
        broken = {machine.name for machine in self.broken}

        def count():
            return sum(
                node["role"] != "gateway" and node["name"] not in broken and is_healthy(node)
                for node in self.observer.nodes()
            )

        until(
            "the nodes have recovered",
            lambda: count() == expected,
            ignoring=CommandFailed,
            show=lambda: self.observer.run("zg node list"),
        )


def move_to_own_disk(machine, directory):
    machine.root.ok(
        f"set -e; image=$(mktemp); mode=$(stat -c %a {directory}); "
        f"mkfs.ext4 -q -m 0 -d {directory} $image 4G; mount -o loop $image {directory}; "
        f"chmod $mode {directory}; rmdir {directory}/lost+found"
    )


def is_working(node):
    return node["is_leader"] or node["is_primary"] or node["chunks_running"] > 0


def is_healthy(node):
    return node["disk"] == "ok" and not node["health_failure"]


def block(machine, incoming, outgoing):
    device = "eth0" if machine.root.run("ip link show eth0").code == 0 else "switch"
    machine.root.ok(FIREWALL.format(device=device, incoming=incoming, outgoing=outgoing))


def kill(cluster, role):
    machine, node = cluster.choose(role)
    machine.root.ok(f"kill -KILL {node['pid']}")
    yield machine, 3

    # A server restarts its nodes by itself.
    if role == "worker":
        cluster.worker_processes[machine].wait()
        cluster.worker_processes[machine] = cluster.start_worker(machine, WORKER_OPTIONS)


def pause(cluster, role):
    machine, node = cluster.choose(role)
    machine.root.ok(f"kill -STOP {node['pid']}")
    yield machine, 9
    machine.root.ok(f"kill -CONT {node['pid']}")


def stall_writer(cluster):
    """Pauses the worker of the workload `shared` until its chunk has started elsewhere."""
    host = cluster.laptop.file("/team/host")
    host.unlink(missing_ok=True)
    name = until("a chunk writes", lambda: host.exists() and host.read_text().strip())
    (node,) = (node for node in cluster.observer.nodes("worker") if node["name"] == name)
    (machine,) = (machine for machine in cluster.workers if machine.name == name)

    machine.root.ok(f"kill -STOP {node['pid']}")
    yield machine, 30
    machine.root.ok(f"kill -CONT {node['pid']}")


def cut(cluster, role, incoming, outgoing, seconds=12):
    machine = cluster.laptop if role == "laptop" else cluster.choose(role)[0]
    block(machine, incoming, outgoing)
    yield machine, seconds
    machine.root.ok("nft delete table inet nemesis")


def fill_disk(cluster, role):
    machine, node = cluster.choose(role)
    disk = "/scratch" if role == "worker" else f"{SERVER_DIR}/{role}"
    machine.root.ok(f"cd {disk} && {FILL}")

    def is_shown():
        return node["id"] in [it["id"] for it in cluster.observer.nodes() if it["disk"] == "full"]

    # A load balancer does not watch its disk.
    if role != "loadbalancer":
        until("it is shown as full", is_shown, ignoring=CommandFailed)
    yield machine, 15
    machine.root.ok(f"rm {disk}/ballast*")


def kill_file_servers(cluster):
    cluster.observer.run("kill -KILL $(pgrep -f 'serve-files --[f]oreground')")
    yield cluster.laptop, 3


def cut_for_good(cluster, role, incoming, outgoing):
    machine, _ = cluster.choose(role)
    cluster.broken.add(machine)
    block(machine, incoming, outgoing)
    yield machine, 0


def break_cache(cluster):
    machine, _ = cluster.choose("worker")
    cluster.broken.add(machine)
    # A file may vanish while chmod runs.
    until("it is read-only", lambda: machine.root.run("chmod -R a-w /scratch/*/cache").code == 0)
    yield machine, 0


CUTS = {
    "cut": ("drop", "drop"),
    "cut-incoming": ("drop", "accept"),
    "cut-outgoing": ("accept", "drop"),
    "lose-packets": (LOSS, LOSS),
}


def passing_faults():
    faults = {}
    for role in [*SERVER_ROLES, "worker"]:
        faults[f"kill-{role}"] = partial(kill, role=role)
        faults[f"pause-{role}"] = partial(pause, role=role)
        faults[f"fill-{role}"] = partial(fill_disk, role=role)
    for role in ["master", "worker"]:
        for name, (incoming, outgoing) in CUTS.items():
            faults[f"{name}-{role}"] = partial(cut, role=role, incoming=incoming, outgoing=outgoing)

    from_worker = partial(cut, role="worker", incoming="accept")
    return faults | {
        "cut-worker-from-masters": partial(from_worker, outgoing=MASTER_PORT),
        "cut-worker-from-loadbalancers": partial(from_worker, outgoing=LOAD_BALANCER_PORT),
        "cut-worker-from-storage": partial(from_worker, outgoing=STORAGE_PORTS),
        "cut-laptop": partial(cut, role="laptop", incoming="drop", outgoing="drop", seconds=45),
        "lose-packets-laptop": partial(cut, role="laptop", incoming=LOSS, outgoing=LOSS),
        "stall-writer": stall_writer,
        "kill-file-servers": kill_file_servers,
    }


PASSING = passing_faults()
LASTING = {
    "forever-worker-without-masters": partial(
        cut_for_good, role="worker", incoming="accept", outgoing=MASTER_PORT
    ),
    "forever-worker-without-storage": partial(
        cut_for_good, role="worker", incoming="accept", outgoing=STORAGE_PORTS
    ),
    "forever-worker-without-cache": break_cache,
    "forever-without-server": partial(
        cut_for_good, role="master", incoming="drop", outgoing="drop"
    ),
}


def schedule(chance, words):
    """Returns the faults whose names contain any of the words, in a random order.

    The lasting faults are last, because the cluster tolerates no further fault of a server then.
    """
    faults = []
    for group in [PASSING, LASTING]:
        chosen = [item for item in group.items() if any(word in item[0] for word in words)]
        faults += chance.sample(chosen, len(chosen))
    return faults
