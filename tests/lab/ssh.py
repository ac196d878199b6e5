"""Machines that have nothing but a real sshd, and a laptop with `zg` that can log in to them."""

import re
import shutil
import subprocess
from contextlib import AbstractContextManager, ExitStack

from .capabilities import require_programs, require_root
from .machine import Machine
from .shell import Person, Shell

SUBNET = "10.78.0"
SSHD_OPTIONS = ["UsePAM=no", "StrictModes=no", "PasswordAuthentication=no", "PidFile=none"]
ONLY_SSH = """nft -f - <<'END'
table inet wall {
    chain out {
        type filter hook output priority 0
        oifname eth0 tcp flags & (syn | ack) == syn tcp dport != 22 drop
    }
}
END"""
# Drops the incoming packets that match the rule.
FIREWALL = """nft -f - <<'END'
table inet wall {{
    chain incoming {{
        type filter hook input priority 0
        iifname eth0 {rule} drop
    }}
}}
END"""
SSH_CONFIG = "StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel ERROR\n"
PURGE = "echo yes | zg down --purge"
# The machines have no /etc/shadow with their users, which PAM would need.
ALLOW_SUDO = """mount -t tmpfs -o mode=755 sudoers /etc/sudoers.d
echo 'Defaults !pam_acct_mgmt, !pam_session' > /etc/sudoers.d/ann
echo 'ann ALL=(ALL) NOPASSWD: ALL' >> /etc/sudoers.d/ann"""
# Lists what a user or root could have left on a machine, outside of the homes.
LIST_FILES = "find /tmp /var/tmp /var/lib /run /dev/shm /root -xdev -not -path '/run/sshd*' | sort"


def lines_of(output):
    """The output of `zg up` or `zg down` for each machine."""
    return dict(re.findall(r"^(\S+): (.*)", output, re.M))


def start_sshd(host):
    options = " ".join(f"-o {option}" for option in SSHD_OPTIONS)
    line = f"/usr/sbin/sshd -D -e -f /dev/null -h ~/host_key {options}"
    host.root.start("sshd", line, "listening")


class SshSite(AbstractContextManager):
    """The `hosts` h1, h2, ... and a `laptop`, on which `ann` is an ordinary user.

    Each host has an `owner`, which is Ann's shell there. With `shares_home`, all hosts have the
    same home. With `only_ssh`, the laptop's packets to ports other than 22 are dropped.
    """

    def __init__(self, programs, hosts, shares_home=False, only_ssh=False):
        require_programs("/usr/sbin/sshd", "ssh")
        if only_ssh:
            require_programs("nft")

        self.hosts = {}
        self.shares_home = shares_home
        self._cleanup = ExitStack()

        try:
            # The network and the shared home outlive any host.
            self.switch = self._cleanup.enter_context(Machine("switch"))
            self.switch.root.ok("ip link add switch up type bridge")
            self._start_laptop(programs, only_ssh)
            for _ in range(hosts):
                self.add_host()
        except BaseException:
            self.close()
            raise

    def _start_laptop(self, programs, only_ssh):
        self.laptop = self._add_machine("laptop", 100, programs=programs)
        if only_ssh:
            self.laptop.root.ok(ONLY_SSH)

        self.ann = self._add_person("ann")
        self.ann.write({"../.ssh/config": SSH_CONFIG})

    def _add_person(self, user):
        person = self.laptop.shell(user, user, Person)
        person.ok("mkdir -m 700 ~/.ssh && ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519")
        return person

    def _add_login(self, host, person):
        """Lets a person of the laptop log in to the host. Returns the shell there."""
        user = person.variables["USER"]
        home = (self.switch if self.shares_home else host).directory / user
        variables = {"HOME": str(home), "USER": user, "PATH": host.path}
        shell = Shell(host, home, host.add_user(user, home), variables)

        (home / ".ssh").mkdir(parents=True, exist_ok=True)
        shutil.copy(person.home / ".ssh/id_ed25519.pub", home / ".ssh/authorized_keys")
        shell.give(home)
        host.homes.append(home)
        return shell

    def _add_machine(self, name, number, **options):
        machine = self._cleanup.enter_context(Machine(name, **options))
        machine.address = f"{SUBNET}.{number}"
        cable = f"port{number} up master switch type veth peer name eth0 netns {machine.pid}"
        with self.switch.network():
            subprocess.run(["ip", "link", "add", *cable.split()], check=True)
        machine.root.ok(f"ip address add {machine.address}/24 dev eth0 && ip link set eth0 up")
        return machine

    def add_host(self):
        number = len(self.hosts) + 1
        host = self._add_machine(f"h{number}", number, sees=[self.switch] * self.shares_home)
        self.hosts[host.name] = host

        host.homes = []
        host.owner = self._add_login(host, self.ann)

        host.root.ok("mkdir /run/sshd && ssh-keygen -q -t ed25519 -N '' -f ~/host_key")
        start_sshd(host)
        with open(self.ann.home / ".ssh/config", "a") as config:
            config.write(f"Host {host.name}\n    HostName {host.address}\n")
        return host

    def add_colleague(self, user):
        """Returns another person on the laptop, who has a login of their own on each host."""
        person = self._add_person(user)
        person.write({"../.ssh/config": (self.ann.home / ".ssh/config").read_text()})
        for host in self.hosts.values():
            self._add_login(host, person)
        return person

    def admit_only_ssh(self, host):
        require_programs("nft")
        host.root.ok(FIREWALL.format(rule="tcp flags & (syn | ack) == syn tcp dport != 22"))

    def allow_only_ssh_out(self, host):
        require_programs("nft")
        host.root.ok(ONLY_SSH)

    def put_behind(self, host, jump_host):
        """Makes the host unreachable for the laptop, except with ssh through `jump_host`."""
        require_programs("nft")
        host.root.ok(FIREWALL.format(rule=f"ip saddr {self.laptop.address}"))
        with open(self.ann.home / ".ssh/config", "a") as config:
            config.write(f"Host {host.name}\n    ProxyJump {jump_host.name}\n")

    def give_ssh_key(self, host):
        """Lets Ann log in from this host to the others, which it knows only by address."""
        key = (self.ann.home / ".ssh/id_ed25519").read_text()
        host.owner.write({".ssh/id_ed25519": key, ".ssh/config": SSH_CONFIG})
        host.owner.ok("chmod 600 .ssh/id_ed25519")

    def allow_sudo(self, host):
        require_root()
        host.root.ok(ALLOW_SUDO)

    def cut_power(self, host):
        """Takes the machine off the network, and kills its processes without a clean shutdown."""
        # The machine's first process, and the `cat` in which it waits, keep its namespaces.
        others = "ps -e -o pid=,ppid=,comm= | awk '$1 != 1 && $3 != \"cat\" { print $1 }'"
        host.root.run(f"ip link set eth0 down; kill -KILL $({others} | grep -vx $$)")

    def restore_power(self, host):
        host.root.ok("ip link set eth0 up")
        # A machine that has sent its last ARP probe fails all connections for another second.
        for machine in [self.laptop, *self.hosts.values()]:
            machine.root.ok(f"ip neighbour flush to {host.address}")
        start_sshd(host)

    def traces(self):
        """The files of each host, and its processes other than sshd and the test's own."""
        found = {}
        for name, host in self.hosts.items():
            homes = " ".join(map(str, host.homes))
            files = host.root.ok(f"{LIST_FILES}; find {homes} | sort").splitlines()
            processes = host.root.ok("ps -e -o comm=").split()
            found[name] = files, [process for process in processes if process.startswith("zg")]
        return found

    def close(self):
        self._cleanup.close()

    def __exit__(self, *_):
        self.close()
