"""A cluster as users have it, and `zg dev` for the tests that need its shared gateway."""

import itertools
import re
import shlex
import shutil
import subprocess
from contextlib import AbstractContextManager, ExitStack
from functools import cached_property

from .capabilities import require_root
from .link import Link
from .machine import Machine
from .shell import CommandFailed, Person, until

SUBNET = "10.77.0"
# The group of a user who runs a worker. As at most universities, it differs from her user id.
STAFF_GROUP_ID = 20000

# The options of `Cluster` for each kind of worker.
KINDS = {
    "root": {},
    # A project below /tmp takes another path through the sandbox, which has a /tmp of its own.
    "rootless": {"rootless": True, "homes": "/tmp"},
    # It can neither create namespaces nor mount FUSE, so its jobs run in copy mode.
    "bare": {"rootless": True, "missing_capabilities": ["namespaces"]},
}
# The space that a storage node keeps free.
RESERVED_MIB = 136

# The command that gives a machine a /dev of its own, with the usual devices.
OWN_DEVICES = (
    "mkdir /run/dev && cp -a /dev/{null,zero,full,random,urandom,tty,ptmx,fd,fuse,std*} /run/dev "
    "&& for name in pts shm; do mkdir /run/dev/$name; mount --bind {,/run}/dev/$name; done && "
    "mount --rbind /run/dev /dev"
)
# The commands that take something away from a machine. `deny.py` handles all other missing
# capabilities.
REMOVALS = {
    "fuse": f"{OWN_DEVICES} && rm /run/dev/fuse",
    "cgroups": "findmnt -nl -t cgroup,cgroup2 -o target | xargs -n1 mount -o remount,bind,ro",
}


def hand_over(name, sender, receiver):
    """Moves an invitation into another home. Returns its new path, quoted for a shell."""
    source = sender.directory / f"{name}.invitation"
    target = receiver.home / source.name
    target.touch(mode=0o600)
    target.write_bytes(source.read_bytes())
    source.unlink()
    receiver.give(target)
    return shlex.quote(str(target))


def log_in(operator, person, account):
    operator.ok(f"zg user add {account}")
    invitation = hand_over(account, operator, person)
    person.ok(f"zg login {invitation} && rm -f {invitation}")


class Cluster(AbstractContextManager):
    """A `server`, `workers` and the users' `laptop`, set up with `zg server init` and `zg join`.

    Each is a `Machine`, so they share no files. `operator` is root's shell on the server.

    workers: the number of workers, which offer `cpus` each.
    rootless: Ann invites the workers, and runs them as an ordinary user. They serve only her.
    missing_capabilities: the keys of `REMOVALS`, and the words of `deny.py`.
    delay: the seconds of a round trip to the server. Laptop and workers then have a `link`, which
        counts the traffic. With 0, it only counts.
    homes: the directory below which the laptop has its homes: /home or /tmp.
    space: the MiB of files that the storage node can take; None = all of the disk.
    shared: the top-level directories that the laptop and the workers have in common. Ann's chunks
        then run as her own Unix user.
    """

    def __init__(
        self,
        programs,
        workers=2,
        cpus=2,
        rootless=False,
        missing_capabilities=(),
        delay=None,
        homes="/home",
        space=None,
        shared=(),
    ):
        if REMOVALS.keys() & set(missing_capabilities):
            require_root()

        self.programs = programs
        self.rootless = rootless
        self.missing_capabilities = missing_capabilities
        self.delay = delay
        self.workers = []
        self._host_numbers = itertools.count(2)
        self._home_numbers = itertools.count(1)
        # For each account, the home in which `zg login` has run.
        self._logins = {}
        self._cleanup = ExitStack()

        try:
            self._start_server()
            if space:
                self._limit_storage(space)
            self.laptop = self.add_machine("laptop", parent=homes)
            shares = dict.fromkeys(shared, self.laptop)
            for number in range(1, workers + 1):
                self.join(self.add_machine(f"worker{number}", shares=shares), f"--cpus {cpus}")
            if shared and not rootless:
                self._set_unix_user("ann")
        except BaseException:
            self.close()
            raise

    def _start_server(self):
        self.server = self._cleanup.enter_context(Machine("server", self.programs))
        self.server.address = f"{SUBNET}.1"
        self.operator = self.server.root
        # Without a MAC address of its own, a bridge may change it when a machine is added.
        self.operator.ok(
            "ip link add switch address 02:00:00:00:00:01 up type bridge && "
            f"ip address add {self.server.address}/24 dev switch"
        )
        self.servers = {self.server: self._create_server()}

    def _create_server(self):
        init = f"zg server init --address {self.server.address}"
        return self.operator.start("server", init, "ready:")

    def _limit_storage(self, space):
        """Moves the storage node's directory to a small disk, and starts the server again."""
        self.servers[self.server].terminate()
        self.servers[self.server].wait()
        self.operator.ok(
            "set -e; store=/var/lib/ziggurat/server/storage; "
            f"cp -a $store ~/store; mount -t tmpfs -o size={space + RESERVED_MIB}m disk $store; "
            "cp -a ~/store/. $store"
        )
        self.servers[self.server] = self.operator.start("server-again", "zg server run", "ready:")

    def _set_unix_user(self, name):
        user_id = self.login(name).user_id
        for machine in self.workers:
            assert machine.shell(name, name).user_id == user_id
        self.operator.ok(f"zg user set-unix-user {name} {name}:{user_id}")

    def set_timing(self, name, value):
        self.configure_master("timings", name, value)

    def configure_master(self, table, name, value):
        """Restarts the master with one setting in a table that its settings do not have yet."""
        settings = "$(find /var/lib ~ -path '*/master/settings.toml')"
        self.operator.ok(f"printf '[{table}]\\n{name} = {value}\\n' >> {settings}")

        (master,) = self.operator.nodes("master")
        self.operator.ok(f"kill {master['pid']}")
        until(
            "it is back",
            lambda: self.operator.nodes("master")[0]["pid"] != master["pid"],
            ignoring=CommandFailed,
        )

    def add_servers(self, count):
        """Adds servers, and waits until their masters vote. `servers` has their processes."""
        for _ in range(count):
            machine = self.add_machine(f"server{len(self.servers) + 1}")
            self.operator.ok("zg invite server")
            invitation = hand_over("server", self.operator, machine.root)
            self.servers[machine] = machine.root.start("server", f"zg join {invitation}", "ready:")
        until("they vote", lambda: len(self.operator.nodes("master")) == len(self.servers))

    def add_machine(self, name, **options):
        """Returns a new machine that has `zg` and reaches the server. See `Machine` for options."""
        machine = self._cleanup.enter_context(Machine(name, self.programs, **options))

        if self.delay is not None:
            machine.link = Link(machine, self.server, self.delay)
            self._cleanup.callback(machine.link.close)
            # A worker needs its link while it stops.
            self._cleanup.callback(machine.close)
            return machine

        number = next(self._host_numbers)
        machine.address = f"{SUBNET}.{number}"
        cable = f"port{number} up master switch type veth peer name eth0 netns {machine.pid}"
        with self.server.network():
            subprocess.run(["ip", "link", "add", *cable.split()], check=True)
        machine.root.ok(f"ip address add {machine.address}/24 dev eth0 && ip link set eth0 up")
        return machine

    def join(self, machine, options="", **variables):
        """Runs `zg join` with these options and environment. Returns its process when it is up."""
        if self.rootless:
            machine.common_group_id = STAFF_GROUP_ID
            machine.owner = machine.shell("ann", "ann")
        else:
            machine.owner = machine.root
        machine.owner.variables |= variables

        for missing in self.missing_capabilities:
            if missing in REMOVALS:
                machine.root.ok(REMOVALS[missing])

        # A worker that cannot change its user serves only the account that has invited it.
        is_personal = self.rootless or "namespaces" in self.missing_capabilities
        inviter = self.login("ann") if is_personal else self.operator
        inviter.ok("zg invite worker")
        hand_over("worker", inviter, machine.owner)
        process = self.start_worker(machine, options)
        self.workers.append(machine)
        return process

    def start_worker(self, machine, options=""):
        """Runs `zg join` on a machine with an invitation. Returns the process when it is up."""
        line = f"zg join ~/worker.invitation --name {machine.name} {options}"
        denied = [missing for missing in self.missing_capabilities if missing not in REMOVALS]
        return machine.owner.start("worker", line, "ready:", denied=denied)

    def login(self, name):
        """Returns an ordinary user of the laptop, in a new home, logged in to this account."""
        # An account has at most 100 keys, so its homes are copies of one.
        if name not in self._logins:
            first = self.laptop.shell(name, name, Person)
            log_in(self.operator, first, name)
            if self.missing_capabilities:
                first.ok("zg allow --copy")
            self._logins[name] = first.home

        person = self.laptop.shell(f"{next(self._home_numbers)}/{name}", name, Person)
        shutil.copytree(self._logins[name], person.home, symlinks=True, dirs_exist_ok=True)
        person.give(person.home)
        return person

    def close(self):
        self._cleanup.close()

    def __exit__(self, *_):
        self.close()


class DevCluster:
    """`zg dev` with these options, on a `Machine`, with which it ends.

    A test that uses this says why it cannot use `Cluster`.
    """

    def __init__(self, machine, options):
        self.directory = machine.directory / "cluster"
        self.operator = machine.shell(
            "operator",
            kind=Person,
            ZG_CLUSTER=str(self.directory),
            XDG_RUNTIME_DIR=str(machine.directory),
        )
        self.process = self.operator.start(
            "dev", f"zg dev --dir {self.directory} {options}", "zg ui"
        )
        for log in self.directory.glob("*.log"):
            (machine.logs / log.name).symlink_to(log)

    @cached_property
    def url(self):
        """The address of the shared gateway."""
        settings = (self.directory / "gateway1/settings.toml").read_text()
        return "http://" + re.search(r'listen = "(.*)"', settings)[1]

    @cached_property
    def token(self):
        """An access token of the operator."""
        return self.operator.ok("zg token add admin").strip()

    def login(self, name, person):
        """Logs a shell in to the account `name`, and returns it."""
        log_in(self.operator, person, name)
        return person

    def kill(self, name):
        """Kills a process, such as `gateway1`. `zg dev` starts it again."""
        self.operator.ok(f"kill -KILL $(pgrep --oldest -f '{self.directory}/{name}/[s]ettings')")

    def configure(self, name, settings):
        """Adds lines to the settings of a process, and restarts it."""
        path = self.directory / name / "settings.toml"
        path.write_text(f"{settings}\n{path.read_text()}")

        log = self.directory / f"{name}.log"
        starts = until(f"{name} is ready", lambda: log.read_text().count("ready:"))
        self.kill(name)
        until(f"{name} is back", lambda: log.read_text().count("ready:") > starts)
