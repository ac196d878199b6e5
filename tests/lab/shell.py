"""A user's shell on a machine, and a person who has a project there."""

import json
import os
import pty
import select
import shlex
import signal
import subprocess
import time
from contextlib import contextmanager, suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE
from typing import NamedTuple

from .capabilities import require_root


class TimedOut(Exception):
    """A failure that is only a timeout. `cargo xtask test` retries no other failure."""


class CommandFailed(AssertionError):
    """A command that had to succeed has exited with an error."""


def until(what, find, seconds=120, ignoring=(), show=None):
    """Returns the first true value of `find`. `what` completes "waited too long until".

    An exception of the type `ignoring` means "not yet". `show` returns the state for the report.
    """
    deadline = time.monotonic() + seconds
    pause = 0.02
    last_error = None

    while True:
        try:
            if found := find():
                return found
        except ignoring as error:
            last_error = error

        if time.monotonic() >= deadline:
            state = f":\n{show()}" if show else ""
            raise TimedOut(f"waited too long until {what}{state}") from last_error
        time.sleep(pause)
        pause = min(pause * 1.5, 0.3)


def stop(process):
    """Sends SIGTERM, and expects a clean exit."""
    process.terminate()
    assert process.wait(timeout=120) == 0, process.args


def kill_group(process):
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


class Ended(NamedTuple):
    code: int
    output: str
    error: str

    def __str__(self):
        return f"exit code {self.code}\n{self.output}{self.error}"


class Shell:
    """Runs each line in a new bash, which inherits no environment variables, input or ignored
    signals.
    """

    interpreter = ("bash", "-c")
    # Time limit of one line, in seconds.
    timeout = 300
    # Time until a command of `start` must be ready, in seconds.
    start_timeout = 120

    def __init__(self, machine, home, user_id, variables):
        self.machine = machine
        self.home = home
        self.user_id = user_id
        self.variables = variables
        # The working directory.
        self.directory = home
        # Commands that come before each line, such as the activation of an environment.
        self.profile = ""
        # The words of `deny.py` for the system calls that fail in this shell.
        self.denied = []

    def spawn(self, line, **options):
        """Returns the `Popen` of a line. Accepts the options of `Popen`."""
        command = [*self.interpreter, self.profile + line]
        if self.denied:
            options["denied"] = self.denied
        return self.machine.spawn(
            command, self.user_id, self.directory, env=self.variables, **options
        )

    def run(self, line):
        with self.spawn(line, stdout=PIPE, stderr=PIPE) as process:
            try:
                output, error = process.communicate(timeout=self.timeout)
            except subprocess.TimeoutExpired as expired:
                kill_group(process)
                printed = (expired.stdout or b"") + (expired.stderr or b"")
                raise TimedOut(
                    f"{line}\ntook over {self.timeout} s\n{printed.decode(errors='replace')}"
                ) from None
        return Ended(
            process.returncode, output.decode(errors="replace"), error.decode(errors="replace")
        )

    def succeeds(self, line):
        """Like `run`, but expects success."""
        ended = self.run(line)
        if ended.code != 0:
            raise CommandFailed(f"{line}\n{ended}")
        return ended

    def ok(self, line, expected=None):
        """Expects success, and this standard output if one is given. Returns the output."""
        ended = self.succeeds(line)
        if expected is not None:
            assert ended.output == expected, f"{line}\n{ended.error}"
        return ended.output

    def fails(self, line, *words):
        """Expects a failure, with these words in the standard error."""
        ended = self.run(line)
        assert ended.code != 0 and all(word in ended.error for word in words), f"{line}\n{ended}"

    def notes(self, line, *words):
        """Expects success, with these words in the standard error. Returns the output."""
        ended = self.run(line)
        assert ended.code == 0 and all(word in ended.error for word in words), f"{line}\n{ended}"
        return ended.output

    def reply(self, line, prompt, answer):
        """Runs a line in a terminal, and answers the first prompt. Returns exit code and screen."""
        ours, theirs = pty.openpty()
        os.fchown(theirs, self.user_id, -1)
        process = self.spawn(f"exec {line}", stdin=theirs, stdout=theirs, stderr=theirs)
        deadline = time.monotonic() + self.timeout

        screen = ""
        while process.poll() is None or select.select([ours], [], [], 0)[0]:
            if time.monotonic() > deadline:
                raise TimedOut(f"{line}\ntook over {self.timeout} s\n{screen}")
            if select.select([ours], [], [], 0.1)[0]:
                screen += os.read(ours, 4096).decode()
            if answer and prompt in screen:
                os.write(ours, f"{answer}\n".encode())
                answer = None
        os.close(ours)
        os.close(theirs)
        return process.returncode, screen

    def start(self, name, line, ready=None, **options):
        """Starts a command that writes to the log `name`, and waits until it prints `ready`.

        Returns its `Popen`. Signals reach the command itself. Accepts the options of `spawn`.
        """
        with open(self._log_path(name), "a") as log:
            begin = len(self.log(name))
            process = self.spawn(f"exec {line}", stdout=log, stderr=log, **options)

        def is_ready():
            assert process.poll() is None, f"{line}\nhas ended:\n{self.log(name)}"
            return ready in self.log(name)[begin:]

        if ready:
            until(f"`{line}` prints '{ready}'", is_ready, self.start_timeout)
        return process

    def log(self, name):
        return self._log_path(name).read_text(errors="replace")

    def _log_path(self, name):
        return self.machine.logs / f"{self.home.name}-{name}.log"

    def json(self, arguments, member):
        """Runs zg with `--json`, expects success, and returns a member of its output."""
        return json.loads(self.ok(f"zg --json {arguments}"))[member]

    def nodes(self, role=None, state="up"):
        return [
            node
            for node in self.json("node list", "nodes")
            if role in (None, node["role"])
            and state in (None, node["state"])
            and not node["is_learner"]
        ]

    def write(self, files):
        """Writes files, relative to the working directory. Scripts become executable."""
        for name, text in files.items():
            path = self.directory / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
            path.chmod(0o755 if text.startswith("#!") else 0o644)
        self.give(self.home)

    def give(self, path):
        """Makes the user the owner of the files that the test has created below `path`."""
        if self.user_id != os.geteuid():
            owner = f"{self.user_id}:{self.machine.group_id(self.user_id)}"
            subprocess.run(["chown", "-hR", "--from=0", owner, path], check=True)

    def activate(self, venv):
        self.variables["PATH"] = f"{venv}/bin:{self.variables['PATH']}"


class Person(Shell):
    """A user who works in a project directory, in a home that others cannot read."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.home.chmod(0o700)
        self.directory = self.home / "my project"
        self.directory.mkdir()

    def install(self, *command):
        """Runs an installer outside of the machine, where it reaches the package registries."""
        require_root()
        subprocess.run(command, check=True, cwd=self.directory, stdin=DEVNULL)
        self.give(self.home)

    def start_ui(self, arguments=""):
        """Starts `zg ui`, and returns the address that it prints."""
        self.start("ui", f"zg -q ui {arguments}", "http://")
        return self.log("ui").split()[-1]

    def stop_serving_files(self):
        """Ends the process that serves file requests, as if the computer was turned off."""
        find = f"pgrep -u {self.user_id} -f 'serve-files --[f]oreground'"
        self.run(f"kill -KILL $({find})")
        until("it has ended", lambda: self.run(find).code == 1)

    @contextmanager
    def session(self, operator):
        """A context at whose end the machine's new commands and all jobs are stopped."""
        earlier = len(self.machine.processes)
        yield self

        for process in self.machine.processes[earlier:]:
            if process.poll() is None:
                kill_group(process)

        def cancel_jobs():
            jobs = operator.ok("zg -q job list --all-users").split()
            if jobs:
                # This fails if a job has just ended. The next listing decides.
                operator.run(f"zg job cancel {','.join(jobs)}")
            return jobs

        until("no job is left", lambda: not cancel_jobs())
        self.stop_serving_files()

    def files(self):
        """The content and mode of each file in the project, without venvs, bytecode and `.zg`."""
        found = {}
        for directory, names, files in os.walk(self.directory):
            names[:] = [
                name
                for name in names
                if name not in ("__pycache__", ".zg")
                and not Path(directory, name, "pyvenv.cfg").exists()
            ]
            for name in files + names:
                path = Path(directory, name)
                content = (
                    os.readlink(path) if path.is_symlink() else path.is_file() and path.read_bytes()
                )
                found[str(path.relative_to(self.directory))] = (content, path.lstat().st_mode)
        return found

    def try_locally(self, command):
        """Runs a command in a copy of the project. Returns how it ended, and the files after it."""
        self.ok(f"cd .. && mv '{self.directory}' original && cp -a original '{self.directory}'")
        ended = self.run(command)
        files = self.files()
        self.ok(f"cd .. && rm -rf '{self.directory}' && mv original '{self.directory}'")
        return ended, files

    def compare(self, command, options="", code=0):
        """Runs a command locally and through `zg run`, and expects the same outputs and files."""
        local, local_files = self.try_locally(command)
        assert local.code == code, f"{command}\n{local}"

        remote = self.run(f"zg -q run --get . {options} -- {command}")
        remote_files = self.files()
        assert remote == local, f"{command}\nlocal: {local}\nremote: {remote}"

        names = sorted({*local_files, *remote_files})
        different = [name for name in names if local_files.get(name) != remote_files.get(name)]
        assert not different, f"{command}: these files differ: {different}"
        return local.output


class Tmux:
    """A terminal with a shell."""

    def __init__(self, person):
        self.person = person
        self.ask("new-session -d -x 100 -y 30 'PS1=here: bash --norc'")

    def ask(self, arguments):
        return self.person.ok(f"tmux -S ~/tmux {arguments}")

    def type(self, line, expected):
        self.ask(f"send-keys -l {shlex.quote(line)} \\; send-keys Enter")
        self.expect(expected)

    def screen(self):
        return self.ask("capture-pane -p")

    def expect(self, text):
        until(f"the terminal shows {text!r}", lambda: text in self.screen(), show=self.screen)
