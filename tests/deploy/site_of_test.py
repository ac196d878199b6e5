"""What all parts share: a folder with the unpacked tarball, shells, and waiting."""

import json
import signal
import subprocess
import time
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
NOBODY = 65534


class Site:
    def __init__(self, folder, packages, tools):
        self.folder, self.packages, self.tools = Path(folder), Path(packages).resolve(), Path(tools).resolve()
        # Downloads that are kept for the next run.
        self.cache = self.packages.parent / "release-check"
        self.path = f"{self.folder}/ziggurat/bin:/usr/bin:/usr/sbin:/bin:/sbin"

    def package(self, pattern):
        return max(self.packages.glob(pattern), key=lambda path: path.stat().st_mtime)

    def unpack(self):
        (self.folder / "ziggurat").mkdir()
        run("tar", "xzf", self.package("*.tar.gz"), "--strip-components=1", "-C", self.folder / "ziggurat")

    def conda(self, name, *packages):
        """Returns an environment with packages of conda-forge."""
        prefix = self.cache / name
        if not (prefix / "complete").exists():
            run("micromamba", "create", "--quiet", "--yes", "--prefix", prefix, "--channel", "conda-forge", *packages)
            (prefix / "complete").touch()
        return prefix

    def shell(self, name, user=0, prefix=(), **variables):
        """Returns a shell whose home is a new directory."""
        home = self.folder / name
        home.mkdir()
        run("chown", f"{user}:{user}", home)
        as_user = ["setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups"] if user else []
        return Shell(home, [*prefix, *as_user], {"HOME": str(home), "PATH": self.path, **variables})

    def replace_file(self, path, text):
        """Covers a file of the machine in this mount namespace. Returns the file that is seen there."""
        own = self.folder / Path(path).name
        own.write_text(text)
        run("mount", "--bind", own, path)
        return own


class Shell:
    def __init__(self, home, prefix, variables):
        self.home, self.prefix, self.variables = home, prefix, variables

    def attempt(self, line):
        """Returns the exit code, and standard output followed by standard error."""
        ended = subprocess.run([*self.prefix, "bash", "-ec", line], cwd=self.home, env=self.variables, text=True,
                               stdin=subprocess.DEVNULL, capture_output=True, timeout=900)
        return ended.returncode, ended.stdout + (ended.stderr if ended.returncode else "")

    def ok(self, line):
        code, output = self.attempt(line)
        assert code == 0, f"{line}\nexit code {code}\n{output}"
        return output

    def fails(self, line, *words):
        code, output = self.attempt(line)
        assert code != 0 and all(word in output for word in words), f"{line}\nexit code {code}\n{output}"

    def start(self, name, line):
        """Starts a command whose output goes to a log. Signals reach the command itself."""
        with open(self.home / f"{name}.log", "a") as log:
            # A shell starts background commands with SIGINT ignored.
            return subprocess.Popen([*self.prefix, "bash", "-c", f"exec {line}"], cwd=self.home, env=self.variables,
                                    stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                    preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL))

    def log(self, name):
        return (self.home / f"{name}.log").read_text()

    def json(self, arguments, member):
        """A member of the answer of zg; an empty list if there is no answer."""
        code, output = self.attempt(f"zg --json {arguments}")
        return [] if code else json.loads(output)[member]

    def nodes(self, role=None, state="up"):
        nodes = self.json("node list", "nodes")
        return [node for node in nodes
                if role in (None, node["role"]) and state in (None, node["state"]) and not node["is_learner"]]

    def expect_once_each(self, job, count):
        """Checks a job whose chunks print their numbers. Returns how many of them were started again."""
        self.ok(f"zg job wait {job} --timeout 14m")
        chunks = self.json(f"chunk list {job}", "chunks")
        assert [chunk["state"] for chunk in chunks] == ["finished"] * count, len(chunks)
        printed = sorted(map(int, self.ok(f"zg job logs {job}").split()))
        assert printed == list(range(1, count + 1)), printed
        return sum(chunk["attempt"] > 1 for chunk in chunks)


def run(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout


def until(what, find, seconds=120):
    """Returns the first true value of `find`."""
    deadline = time.monotonic() + seconds
    while not (found := find()):
        assert time.monotonic() < deadline, f"waited too long until {what}"
        time.sleep(0.3)
    return found


def stop(process):
    process.terminate()
    assert process.wait(timeout=120) == 0, process.args
