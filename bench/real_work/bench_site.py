"""A cluster with HyperQueue beside it, and the ways to time a command there.

Both servers are on one machine. The user's laptop and each worker reach it through a slow link.
HyperQueue moves no files, so its worker runs on the laptop, and uses the user's disk in place.
"""

import shutil
import statistics
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from lab.software import copy_file

CLIENT_PORT = 9001
WORKER_PORT = 9002
# The numerical libraries would start a thread for each CPU in a local run, but not in a chunk.
ONE_THREAD = {"OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"}


@dataclass
class Result:
    """Times in seconds. None if that side cannot do the work."""

    work: str
    ziggurat: float
    local: float | None = None
    hyperqueue: float | None = None
    counts: str = ""


def seconds_of(person, line):
    """Times a line inside its shell, which takes milliseconds to start."""
    script = f"begin=$EPOCHREALTIME; {{ {line}; }} > /dev/null && echo $begin $EPOCHREALTIME"
    begin, end = map(float, person.ok(script).split())
    return end - begin


class Site:
    def __init__(self, cluster, rate, rounds):
        self.cluster = cluster
        self.rate = rate
        self.rounds = rounds
        self.delay = 0
        self.worker_count = 0
        self._add_worker()
        self.hq_variables = self._start_hyperqueue()

    def _start_hyperqueue(self):
        """Returns the environment variables with which a shell of the laptop finds the server."""
        server, laptop = self.cluster.server, self.cluster.laptop
        for machine in [server, laptop]:
            copy_file(Path(shutil.which("hq")), machine.bin / "hq")
        for port in [CLIENT_PORT, WORKER_PORT]:
            laptop.link.forward(port)

        ports = f"--client-port {CLIENT_PORT} --worker-port {WORKER_PORT}"
        server.root.ok(f"hq server generate-access access.json --host {server.address} {ports}")
        server.root.start("hq", "hq server start --access-file access.json", "Version")

        directory = laptop.directory / "hq"
        directory.mkdir()
        shutil.copyfile(server.root.home / "access.json", directory / "access.json")
        variables = {"HQ_SERVER_DIR": str(directory)}

        owner = laptop.shell("hq-worker", "ann", **variables)
        owner.start("hq", "hq worker start --cpus 2")
        owner.ok("hq worker wait 1")
        return variables

    def set_delay(self, seconds):
        self.delay = seconds
        for machine in [self.cluster.laptop, *self.cluster.workers]:
            machine.link.delay = seconds
            machine.link.rate = self.rate

    def new_person(self):
        """Ann, in an empty project."""
        person = self.cluster.login("ann")
        person.variables |= self.hq_variables | ONE_THREAD
        return person

    def _add_worker(self):
        self.worker_count += 1
        machine = self.cluster.add_machine(f"worker{self.worker_count}")
        # As under our systemd unit.
        self.cluster.join(machine, "--cpus 2", ZG_KILL_MODE="mixed")
        self.set_delay(self.delay)
        return machine

    @contextmanager
    def new_worker(self):
        """Yields a machine whose worker has nothing in its cache."""
        machine = self._add_worker()
        yield machine

        self.cluster.workers.remove(machine)
        machine.close()

    def compare(self, work, person, lines, cleanup="true"):
        """Times the line of each side in turns, after a round that does not count."""
        times = {side: [] for side in lines}
        for _ in range(self.rounds + 1):
            for side, line in lines.items():
                times[side].append(seconds_of(person, line))
                person.ok(cleanup)
        return Result(work, **{side: statistics.median(times[side][1:]) for side in lines})
