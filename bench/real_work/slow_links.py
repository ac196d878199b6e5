"""Work across slow links, with HyperQueue beside the cluster.

Both servers are on one machine. The user's laptop and each worker reach it through a slow link.
HyperQueue moves no files, so its worker runs on the laptop, and uses the user's disk in place.

Each row prepares a project, and returns a function that yields its results at the current delay.
"""

import os
import shutil
from contextlib import contextmanager
from pathlib import Path
from statistics import median

from lab.software import copy_file
from measurement import Result, compare, seconds_of
from projects import ONE_THREAD, PACKAGES, TRAIN, add_venv, array_lines

CLIENT_PORT = 9001
WORKER_PORT = 9002
MB = 1_000_000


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
        self.cluster.join(machine, "--cpus 2")
        self.set_delay(self.delay)
        return machine

    @contextmanager
    def new_worker(self):
        """Yields a machine whose worker has nothing in its cache."""
        machine = self._add_worker()
        yield machine

        self.cluster.workers.remove(machine)
        machine.close()

    def repeat(self, run):
        """Calls `run` once for each round. Returns a list for each value that it returns."""
        return map(list, zip(*[run() for _ in range(self.rounds)]))


def round_trips(counts):
    return f"{median(counts):.0f} round trips"


def train(site, installer):
    person = site.new_person()
    python = add_venv(person, PACKAGES, installer)
    person.write({"train.py": TRAIN})
    command = f"{python} train.py"
    cleanup = "rm -f model-*"
    # The environment is stored before a local run has left any bytecode in it.
    person.ok(f"zg run -- {command}")

    def run_on_new_worker():
        local = seconds_of(person, command)
        person.ok(cleanup)
        with site.new_worker() as worker, worker.link.measure() as traffic:
            seconds = seconds_of(person, f"zg run --node {worker.name} -- {command}")
        return seconds, local, traffic.bytes_down / MB, traffic.content_round_trips

    def edit_and_run():
        person.ok("echo '# one more line' >> small.py")
        with site.cluster.laptop.link.measure() as traffic:
            seconds = seconds_of(person, "zg run -- python small.py")
        return seconds, traffic.round_trips

    def measure():
        work = f"6 warm `train.py`, from {installer}"
        yield compare(work, person, array_lines(6, command), site.rounds, cleanup)

        seconds, local, megabytes, trips = site.repeat(run_on_new_worker)
        counts = f"{median(megabytes):.0f} MB, {round_trips(trips)}"
        yield Result(f"`train.py` on a new worker, from {installer}", seconds, local, counts=counts)

        if installer == "pip":
            seconds, trips = site.repeat(edit_and_run)
            yield Result("edit a line, run it", seconds, counts=round_trips(trips))

    return measure


def many_files(site):
    count, size = 2000, 110_000
    person = site.new_person()
    (person.directory / "pictures").mkdir()
    for number in range(count):
        (person.directory / f"pictures/{number:04}").write_bytes(os.urandom(size))
    person.give(person.home)

    command = "--input pictures -- sh -c 'cat pictures/* | wc -c'"
    person.ok(f"zg run {command}", f"{count * size}\n")

    def run_on_new_worker():
        with site.new_worker() as worker, worker.link.measure() as traffic:
            seconds = seconds_of(person, f"zg run --node {worker.name} {command}")
        return seconds, traffic.content_round_trips

    def measure():
        seconds, trips = site.repeat(run_on_new_worker)
        share = count * size / median(seconds) / site.rate
        counts = f"{share:.2f} of the link, {round_trips(trips)}"
        yield Result("a new worker reads 2,000 files of 110 kB", seconds, counts=counts)

    return measure


def results(site):
    person = site.new_person()
    person.ok("zg submit --wait --name many --array 1-10000 -- sh -c 'echo $ZG_CHUNK | tee out'")

    def run(verb):
        with site.cluster.laptop.link.measure() as traffic:
            seconds = seconds_of(person, f"zg job {verb} many")
        person.ok("rm -rf many")
        return seconds, traffic.round_trips

    def measure():
        for verb in ["logs", "table", "get"]:
            seconds, trips = site.repeat(lambda: run(verb))
            yield Result(f"`{verb}` of 10,000 chunks", seconds, counts=round_trips(trips))

    return measure


def cache_hits(site):
    person = site.new_person()
    person.write({"data": "hello\n"})
    sweep = "zg run --cache --array 1-200 --shell 'sleep 0.05; cat data'"
    person.ok(sweep)

    def run_on_new_worker():
        with site.new_worker() as worker, worker.link.measure() as traffic:
            seconds = seconds_of(person, f"{sweep} --node {worker.name}")
        return seconds, traffic.round_trips

    def measure():
        seconds, trips = site.repeat(run_on_new_worker)
        yield Result("200 hits of the cache on a new worker", seconds, counts=round_trips(trips))

    return measure


ROWS = {
    "cache_hits": cache_hits,
    "pip": lambda site: train(site, "pip"),
    "uv": lambda site: train(site, "uv"),
    "many_files": many_files,
    "results": results,
}
