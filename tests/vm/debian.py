"""A real Debian in QEMU: its own kernel, systemd, cgroup v2, AppArmor and sshd.

The processor is emulated, so this works without /dev/kvm. The machine has no route to the outside.
"""

import hashlib
import os
import shlex
import shutil
import socket
import subprocess

from lab import REPOSITORY, Host, Shell, require_root, until

RELEASE = "bookworm"
PACKAGES = [
    "apparmor",
    "crun",
    "dbus-user-session",
    "iproute2",
    "kmod",
    "libpam-systemd",
    "libzmq5",
    # This kernel has NVMe and ext4 built in, so it needs no initrd and no boot loader.
    "linux-image-cloud-amd64",
    "netbase",
    "nfs-kernel-server",
    "openssh-server",
    "podman",
    "polkitd",
    "procps",
    "python3",
    "systemd-sysv",
    "udev",
]

NETWORK_UNIT = """
[Unit]
Before=network.target network-online.target

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=modprobe --all virtio_pci virtio_net
ExecStart=ip address add 10.0.2.15/24 dev eth0
ExecStart=ip link set eth0 up
ExecStart=ip route add default via 10.0.2.2

[Install]
WantedBy=multi-user.target
"""
FILES = {
    "etc/hostname": "box\n",
    "etc/hosts": "127.0.0.1 localhost\n127.0.1.1 box\n",
    "etc/resolv.conf": "",
    "etc/ssh/sshd_config.d/keys.conf": "AuthorizedKeysFile /etc/ssh/keys\n",
    "etc/systemd/system/net.service": NETWORK_UNIT,
    # By default, a user's systemd stops 10 s after her last logout.
    "etc/systemd/logind.conf.d/logout.conf": "[Login]\nUserStopDelaySec=0\n",
    # By default, a new NFS server grants no locks for 90 s.
    "etc/nfs.conf.d/grace.conf": "[nfsd]\ngrace-time=10\nlease-time=10\n",
}
# These units would make each boot take minutes. A test starts those that it needs.
DISABLED_UNITS = [
    "nfs-blkmap",
    "nfs-client.target",
    "nfs-server",
    "podman",
    "podman-auto-update",
    "podman-restart",
    "rpcbind",
]
MASKED_UNITS = [
    "getty.target",
    "systemd-binfmt",
    "systemd-udev-trigger",
    "systemd-udevd",
    "systemd-udevd-control.socket",
    "systemd-udevd-kernel.socket",
    "timers.target",
]

KERNEL_ARGUMENTS = (
    "root=/dev/nvme0n1 rootwait rw console=ttyS0 mitigations=off cryptomgr.notests quiet"
)
SSH_OPTIONS = [
    "BatchMode=yes",
    "ConnectTimeout=60",
    "KexAlgorithms=curve25519-sha256",
    "LogLevel=error",
    "StrictHostKeyChecking=no",
    "UserKnownHostsFile=/dev/null",
]
# Time limit of a boot, a command or a wait, in seconds.
TIMEOUT = 600


def run(*command, **options):
    subprocess.run(command, check=True, stdin=subprocess.DEVNULL, **options)


def installed_system(cache):
    """Returns a directory below `cache` with Debian and `PACKAGES`. It is installed once."""
    packages = ",".join(PACKAGES)
    system = cache / f"{RELEASE}-{hashlib.sha256(packages.encode()).hexdigest()[:12]}"
    if system.exists():
        return system

    cache.mkdir(parents=True, exist_ok=True)
    incomplete = cache / "incomplete"
    run("rm", "-rf", "--one-file-system", incomplete)
    options = ["--variant=apt", "--dpkgopt=force-unsafe-io", f"--include={packages}"]
    run("mmdebstrap", *options, RELEASE, incomplete, env=os.environ | {"INITRD": "No"})
    return incomplete.rename(system)


def configure(system, programs, public_key):
    """Adds our settings, `zg` and the example of the README, or replaces those of the last run."""
    for name, text in (FILES | {"etc/ssh/keys": public_key}).items():
        path = system / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)

    systemctl = ["chroot", system, "systemctl", "--quiet"]
    run(*systemctl, "enable", "net")
    run(*systemctl, "disable", *DISABLED_UNITS)
    run(*systemctl, "mask", *MASKED_UNITS)

    run("strip", "-o", system / "usr/local/bin/zg", programs / "zg")
    example = system / "usr/local/share/first-project"
    shutil.rmtree(example, ignore_errors=True)
    shutil.copytree(REPOSITORY / "examples/first-project", example)


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


class Debian(Host):
    """The virtual machine, with a new disk. `root` is a session of root."""

    def __init__(self, programs):
        require_root()
        system = installed_system(REPOSITORY / "target/vm")
        super().__init__("debian")
        self.key = self.directory / "key"
        self.disk = self.directory / "disk"
        (self.kernel,) = system.glob("boot/vmlinuz-*")

        try:
            run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.key)
            configure(system, programs, self.key.with_suffix(".pub").read_text())
            run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0", "-d", system, self.disk, "8G")
            self.power_on()
        except BaseException:
            self.close()
            raise

    def power_on(self):
        self.port = free_port()
        options = {
            "-accel": "tcg,tb-size=256",
            # The guest's clock follows its instructions, so a busy host causes no timeouts in it.
            "-icount": "shift=1",
            "-cpu": "Nehalem,+rdrand",
            "-m": "2048",
            "-display": "none",
            "-vga": "none",
            "-serial": f"file:{self.logs}/console.log",
            "-drive": f"file={self.disk},format=raw,if=none,id=disk,cache=unsafe",
            "-device": "nvme,drive=disk,serial=1",
            "-nic": f"user,model=virtio-net-pci,restrict=on,hostfwd=tcp:127.0.0.1:{self.port}-:22",
            "-kernel": self.kernel,
            "-append": KERNEL_ARGUMENTS,
        }
        arguments = [word for option in options.items() for word in option]
        self.qemu = self.spawn(["qemu-system-x86_64", *arguments], 0, self.directory)

        def answers():
            assert self.qemu.poll() is None, "QEMU has ended: see the standard error"
            return subprocess.run([*self.ssh("root"), "true"], capture_output=True).returncode == 0

        until("sshd answers", answers, TIMEOUT)
        self.root = Session(self, "root")
        # The report of a failed test shows the end of this log.
        self.root.start("journal", "journalctl --follow")

    def cut_power(self):
        """Stops the machine at once. What its kernel has not written to the disk is lost."""
        self.qemu.kill()
        self.qemu.wait()

    def ssh(self, user, *options):
        arguments = [f"-o{option}" for option in [*SSH_OPTIONS, *options]]
        return ["ssh", "-Fnone", f"-i{self.key}", f"-p{self.port}", *arguments, f"{user}@127.0.0.1"]


class Session(Shell):
    """One login over ssh. All its lines run in the same session of systemd, until `log_out`."""

    timeout = TIMEOUT
    start_timeout = TIMEOUT

    def __init__(self, machine, user):
        super().__init__(machine, machine.directory / user, user_id=None, variables={})
        self.user = user

        control = machine.directory / f"ssh-{len(machine.processes)}"
        self._ssh = machine.ssh(user, f"ControlPath={control}")
        login = machine.ssh(user, f"ControlPath={control}", "ControlMaster=yes", "SessionType=none")
        self._connection = machine.spawn(login, 0, machine.directory)
        until(f"{user} is logged in", control.exists, TIMEOUT)

    def spawn(self, line, **options):
        command = shlex.join([*self.interpreter, self.profile + line])
        return self.machine.spawn([*self._ssh, command], 0, self.machine.directory, **options)

    def log_out(self):
        self._connection.terminate()
        self._connection.wait()
