"""Places where commands run: this computer itself, or a machine made of namespaces.

Each has a keeper, a process that reads from a pipe of pytest. When the pipe closes, the keeper
cleans up. So nothing is left behind even if pytest is killed.
"""

import ctypes
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from subprocess import DEVNULL, PIPE

from .capabilities import SYSTEM_PATH, require_machines
from .shell import Shell, kill_group
from .software import copy_programs

# Prefix of all commands. A shell starts background commands with SIGINT ignored, and they would
# inherit that from pytest.
DEFAULT_SIGNALS = ["/usr/bin/env", "--default-signal"]
# Seconds from SIGTERM to SIGKILL.
STOP_TIMEOUT = 40
# The directories that are empty on a new machine, with their modes.
PRIVATE_DIRS = {"home": 0o755, "root": 0o700, "tmp": 0o1777, "var/tmp": 0o1777, "var/lib": 0o755}
# Further empty directories of each machine, for data and software. All users may write there.
DATA_DIRS = ["data", "scratch", "opt"]
# A machine has no other top-level entries of this computer. They would be detected as shared.
SYSTEM_DIRS = "bin dev etc lib lib32 lib64 proc run sbin sys usr var".split()
FIRST_USER_ID = 21000
DENY = Path(__file__).with_name("deny.py")

# The first process of a machine. It reaps orphans, and waits in `cat` until the pipe closes.
INIT = """
read -r outer_pid _ < /proc/self/stat
mount -t proc proc /proc
# Copies of the mounts of other clusters would keep those alive.
umount --all --lazy --no-canonicalize --types fuse,fuse.zg,nsfs 2> /dev/null || true
mount -t tmpfs -o mode=755 run /run
# Hide the real settings and units, and the records by which zg finds a real `zg dev`.
for dir in /etc/ziggurat /etc/systemd/system /tmp/ziggurat-{{0,65534}}; do
    if [ -d $dir ]; then mount -t tmpfs -o mode=755 hidden $dir; fi
done
ip link set lo up
{setup}
echo $outer_pid
set +e
cat

exec 2> /dev/null
workers=$(ls /run/ziggurat | grep -xE '[0-9a-f-]{{36}}')
for signal in TERM KILL; do
    kill -$signal -1
    for _ in $(seq 30); do kill -0 -1 || break; sleep 0.1; done
done
# A worker that was killed has left its cgroups, which belong to no namespace.
for id in $workers; do find /sys/fs/cgroup -type d -path "*/zg-$id*" -delete; done
"""

libc = ctypes.CDLL(None, use_errno=True)


def enter_namespace(file):
    if libc.setns(file.fileno(), 0) != 0:
        raise OSError(ctypes.get_errno(), f"cannot enter {file.name}")


class Host(AbstractContextManager):
    """This computer, with a temporary `directory`.

    It has no shells: `zg` must run on a `Machine`, where it cannot find a real cluster.
    """

    # All places that are still open. The report of a failed test shows their logs.
    running = []

    def __init__(self, name, programs=None, parent="/tmp"):
        self.name = name
        self.directory = Path(tempfile.mkdtemp(prefix=f"zg-{name}-", dir=parent))
        self.directory.chmod(0o755)
        self.logs = self.directory / "logs"
        self.bin = self.directory / "bin"
        self.path = f"{self.bin}:{SYSTEM_PATH}"
        self.processes = []

        try:
            self.logs.mkdir()
            self.bin.mkdir()
            if programs:
                copy_programs(programs, self.bin)
            self._boot()
        except BaseException:
            shutil.rmtree(self.directory, ignore_errors=True)
            raise
        Host.running.append(self)

    def _boot(self):
        self._start_keeper("cat")

    def _start_keeper(self, *command):
        # The second attempt is for read-only directories, and for processes that were still ending.
        remove = 'rm -rf --one-file-system "$0"'
        script = f'"$@"; {remove} 2> /dev/null || (sleep 3; chmod -R u+rwX "$0"; {remove})'
        self.keeper = subprocess.Popen(
            [*DEFAULT_SIGNALS, "sh", "-c", script, self.directory, *command],
            cwd="/",
            env={"PATH": SYSTEM_PATH},
            stdin=PIPE,
            stdout=PIPE,
            start_new_session=True,
        )

    def spawn(self, command, user_id, directory, **options):
        return self._popen(["setpriv", "--pdeathsig=TERM", *command], cwd=directory, **options)

    def _popen(self, command, stdin=DEVNULL, **options):
        command = [*DEFAULT_SIGNALS, *command]
        process = subprocess.Popen(command, stdin=stdin, start_new_session=True, **options)
        self.processes.append(process)
        return process

    def close(self):
        """Stops all processes, the newest first, and deletes all files."""
        if self not in Host.running:
            return
        Host.running.remove(self)

        for process in reversed(self.processes):
            process.terminate()
            try:
                process.wait(STOP_TIMEOUT)
            except subprocess.TimeoutExpired:
                kill_group(process)

        self.keeper.communicate(timeout=300)
        assert not self.directory.exists(), f"cannot remove {self.directory}"

    def __exit__(self, *_):
        self.close()


class Machine(Host):
    """A machine with its own network, processes, host name, users and root directory.

    Its `directory` has the same path on it and in the test. It sees another machine's directory,
    and so its homes, only if that is in `sees`. `shares` maps a top-level directory, such as /data,
    to the machine from which it is mounted. It shares the network of `network_of`. If it `is_bare`,
    it keeps the users and directories of this computer, except /run and /var/lib, where root has
    its clusters.
    """

    def __init__(
        self,
        name,
        programs=None,
        parent="/home",
        sees=(),
        shares=None,
        network_of=None,
        is_bare=False,
    ):
        require_machines()
        self.sees = sees
        self.shares = shares or {}
        self.network_of = network_of
        self.is_bare = is_bare
        self.user_ids = {"root": 0, "nobody": 65534}
        # If this is set before users are created, it is the primary group of all of them.
        self.common_group_id = None
        # A cluster sets these when it connects the machine.
        self.address = None
        self.link = None
        # The shell of the user who runs the machine's worker.
        self.owner = None

        super().__init__(name, programs, parent)
        self.root = self.shell("admin")

    def _boot(self):
        setup = [f"hostname {self.name}"]
        if self.is_bare:
            setup.append(
                f"mkdir {self.directory}/var-lib; mount --bind {self.directory}/var-lib /var/lib"
            )
        else:
            setup += self._make_disk()
            self.path = f"/usr/local/bin:{SYSTEM_PATH}"

        if self.network_of:
            network = ["nsenter", f"--target={self.network_of.pid}", "--net"]
        else:
            network = ["unshare", "--net"]
        others = ["unshare", "--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child"]
        self._start_keeper(*network, *others, "bash", "-ec", INIT.format(setup="\n".join(setup)))

        line = self.keeper.stdout.readline()
        assert line, f"the machine {self.name} did not start: see the standard error"
        self.pid = int(line)

    def _make_disk(self):
        """Creates the machine's own files. Returns the commands that mount them."""
        disk = self.directory / "disk"
        disk.mkdir(mode=0o700)
        for name, mode in PRIVATE_DIRS.items():
            (disk / name).mkdir(parents=True)
            (disk / name).chmod(mode)

        (disk / "etc").mkdir()
        (disk / "etc/hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {self.name}\n")
        for name in ["etc/passwd", "etc/group"]:
            lines = Path("/", name).read_text().splitlines(keepends=True)
            of_system = [line for line in lines if not 1000 <= int(line.split(":")[2]) < 65534]
            (disk / name).write_text("".join(of_system))

        commands = [f"cd {disk}", f"mount --bind {self.bin} /usr/local/bin"]
        for machine in [self, *self.sees]:
            directory = shlex.quote(str(machine.directory))
            commands.append(f"mkdir -p .{directory}; mount --bind {directory} .{directory}")
        commands += self._make_top(disk / "top")
        for name in [*PRIVATE_DIRS, "etc/hosts", "etc/passwd", "etc/group"]:
            commands.append(f"mount --no-canonicalize --rbind {name} /{name}")
        return [
            *commands,
            "mount -t tmpfs shm /dev/shm",
            # As on a distribution with systemd, all users can open /dev/fuse and mounts are shared.
            "if mknod -m 666 /run/fuse c 10 229 2>&-; then mount --bind /run/fuse /dev/fuse; fi",
            f"for name in {' '.join(SYSTEM_DIRS)} home root tmp; do",
            "    if [ -L /$name ]; then cp -P /$name top",
            "    elif [ -d /$name ]; then mkdir top/$name; mount -c --rbind /$name top/$name; fi",
            "done",
            "mkdir top/old; pivot_root top top/old; cd /; umount --lazy /old; rmdir /old",
            "mount --make-rshared /",
        ]

    def _make_top(self, top):
        """Creates the machine's root directory. Returns the commands that mount its shares."""
        self.top = top
        for name in DATA_DIRS:
            self._make_data_dir(name)

        commands = [f"mount --bind {top} {top}"]
        for path, machine in self.shares.items():
            source = machine._make_data_dir(path)
            commands.append(f"mount --bind {source} {self._make_data_dir(path)}")
        return commands

    def _make_data_dir(self, path):
        directory = self.top / path.lstrip("/")
        directory.mkdir(parents=True, exist_ok=True)
        directory.chmod(0o1777)
        return directory

    def clear_data_dirs(self):
        for name in DATA_DIRS:
            subprocess.run(["find", self.top / name, "-mindepth", "1", "-delete"], check=True)

    def shell(self, home, user="root", kind=Shell, **variables):
        """Returns a shell whose home is a new directory in `directory`."""
        home = self.directory / home
        home.mkdir(parents=True)

        defaults = {"HOME": str(home), "USER": user, "PATH": self.path, "LANG": "C.UTF-8"}
        shell = kind(self, home, self.add_user(user, home), defaults | variables)
        shell.give(home)
        return shell

    def add_user(self, user, home):
        """Creates the Unix user if it is new, and returns its id."""
        if user not in self.user_ids:
            assert not self.is_bare, "a bare machine has only the users root and nobody"
            number = FIRST_USER_ID + len(self.user_ids)
            self.user_ids[user] = number
            group = self.group_id(number)
            with open(self.directory / "disk/etc/passwd", "a") as users:
                users.write(f"{user}:x:{number}:{group}::{home}:/bin/bash\n")
            with open(self.directory / "disk/etc/group", "a") as groups:
                groups.write(f"{user}:x:{group}:\n")
        return self.user_ids[user]

    def group_id(self, user_id):
        """The primary group of a user."""
        if self.common_group_id and FIRST_USER_ID <= user_id < self.user_ids["nobody"]:
            return self.common_group_id
        return user_id

    def spawn(self, command, user_id, directory, denied=(), **options):
        """Starts a command. `denied` has the words of `deny.py` for system calls that fail."""
        enter = ["nsenter", f"--target={self.pid}", "--net", "--mount", "--uts", "--ipc"]
        if denied:
            enter = [sys.executable, "-I", DENY, ",".join(denied), *enter]
        as_user = [f"--setuid={user_id}", f"--setgid={self.group_id(user_id)}"]

        # `nsenter --pid` would fork, and signals would then not reach the command.
        with self._namespace("pid"):
            command = [*enter, *as_user, "env", f"--chdir={directory}", *command]
            return self._popen(command, **options)

    def file(self, path):
        """The path at which the test finds a file of this machine that is not in `directory`."""
        return Path(f"/proc/{self.pid}/root{path}")

    @contextmanager
    def hold(self):
        """Yields a shell command that blocks on a FIFO of this machine until the context ends."""
        path = "/var/lib/hold"
        os.mkfifo(self.file(path))
        with open(self.file(path), "r+b", buffering=0):
            try:
                yield f"cat {path} 2> /dev/null || true"
            finally:
                self.file(path).unlink()

    def network(self):
        """A context in which the sockets that this thread opens belong to the machine."""
        return self._namespace("net")

    @contextmanager
    def _namespace(self, kind):
        with (
            open(f"/proc/thread-self/ns/{kind}") as outer,
            open(f"/proc/{self.pid}/ns/{kind}") as inner,
        ):
            try:
                enter_namespace(inner)
                yield
            finally:
                enter_namespace(outer)
