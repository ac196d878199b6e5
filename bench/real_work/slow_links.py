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

from lab import Cluster
from lab.software import copy_file
from lab.ssh import SSH_CONFIG, start_sshd
from measurement import Result, compare, seconds_of
from projects import (
    ONE_THREAD,
    PACKAGES,
    SMALL_SCRIPT,
    TORCH,
    TRAIN,
    add_venv,
    array_lines,
)

CLIENT_PORT = 9001
WORKER_PORT = 9002
SSH_PORT = 22
# Without the option, ssh would take the home from the list of users.
SSH = "ssh -F $HOME/.ssh/config"
MB = 1_000_000
# Bytes per second of 100 Mbit/s.
HOME_RATE = 12_500_000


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

    def start_ssh(self, person):
        """Lets a person log in to the server. Returns their shell there."""
        server = self.cluster.server
        owner = server.shell("ann", "ann")
        person.ok("mkdir -m 700 ~/.ssh && ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519")
        settings = f"HostName {server.address}\nIdentityFile {person.home}/.ssh/id_ed25519\n"
        person.write({"../.ssh/config": SSH_CONFIG + settings})
        key = (person.home / ".ssh/id_ed25519.pub").read_text()
        owner.write({".ssh/authorized_keys": key})

        server.root.ok("mkdir /run/sshd && ssh-keygen -q -t ed25519 -N '' -f ~/host_key")
        start_sshd(server)
        self.cluster.laptop.link.forward(SSH_PORT)
        return owner

    def move_workers_to_server(self):
        """Leaves only the laptop's link slow, which is the one that rsync and ssh use."""
        for machine in self.cluster.workers:
            machine.link.delay = 0
            machine.link.rate = None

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
    person.ok(f"zg submit --wait -- {command}")

    def run_on_new_worker():
        local = seconds_of(person, command)
        person.ok(cleanup)
        with site.new_worker() as worker, worker.link.measure() as traffic:
            seconds = seconds_of(person, f"zg run --node {worker.name} -- {command}")
        return seconds, local, traffic.bytes_down / MB, traffic.content_round_trips

    def measure():
        work = f"6 warm `train.py`, from {installer}"
        yield compare(work, person, array_lines(6, command), site.rounds, cleanup)

        seconds, local, megabytes, trips = site.repeat(run_on_new_worker)
        counts = f"{median(megabytes):.0f} MB, {round_trips(trips)}"
        yield Result(f"`train.py` on a new worker, from {installer}", seconds, local, counts=counts)

    return measure


def rsync_and_run(command, options=""):
    """Copies the project to the server's home, and runs a command of its venv there."""
    copy = f'rsync -az -e "{SSH}" {options} ./ server:project'
    return f"{copy} && {SSH} server 'cd project && .venv/bin/{command}'"


def edit(site):
    person = site.new_person()
    add_venv(person, PACKAGES)
    person.write({"small.py": SMALL_SCRIPT})
    site.start_ssh(person)
    person.ok(f"{rsync_and_run('python small.py')} && zg submit --wait -- python small.py")

    # A user of rsync would not compare the environment each time.
    lines = {
        "rsync": rsync_and_run("python small.py", "--exclude .venv"),
        "ziggurat": "zg run -- python small.py",
    }
    change = "echo '# one more line' >> small.py"

    def count_round_trips():
        person.ok(change)
        with site.cluster.laptop.link.measure() as traffic:
            person.ok(lines["ziggurat"])
        return [traffic.round_trips]

    def measure():
        yield compare("edit a line, run it on a distant worker", person, lines, site.rounds, change)

        site.move_workers_to_server()
        result = compare("edit a line, run it", person, lines, site.rounds, change)
        result.counts = round_trips(*site.repeat(count_round_trips))
        yield result

    return measure


def first_import(site):
    installer = site.new_person()
    add_venv(installer, TORCH, "uv")
    command = 'python -c "import torch"'

    def run_on_new_cluster():
        programs, rootless = site.cluster.programs, site.cluster.rootless
        with Cluster(programs, workers=0, rootless=rootless, delay=0) as cluster:
            new = Site(cluster, HOME_RATE, 1)
            person = new.new_person()
            person.timeout = 1800
            person.install("cp", "-al", installer.directory / ".venv", ".")
            person.activate(person.directory / ".venv")
            new.start_ssh(person)

            new.set_delay(site.delay)
            new.move_workers_to_server()
            rsync = seconds_of(person, rsync_and_run(command))
            with cluster.laptop.link.measure() as traffic:
                seconds = seconds_of(person, f"zg run -- {command}")
        return seconds, rsync, traffic.bytes_up / MB

    def measure():
        seconds, rsync, megabytes = site.repeat(run_on_new_cluster)
        counts = f"{median(megabytes):.0f} MB"
        yield Result("first `import torch`, at 100 Mbit/s", seconds, rsync=rsync, counts=counts)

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
    "edit": edit,
    "first_import": first_import,
    "pip": lambda site: train(site, "pip"),
    "uv": lambda site: train(site, "uv"),
    "many_files": many_files,
    "results": results,
}
