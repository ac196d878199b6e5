"""Work on one machine, where an ordinary user has started `zg up` and HyperQueue.

Both have two CPUs, and use loopback and the same disk. Each row gets a new machine. It takes the
user's shell there and the number of rounds, and yields its results.
"""

import shutil
from contextlib import ExitStack, contextmanager
from pathlib import Path

from lab import Machine, Person
from lab.cluster import hand_over
from lab.software import copy_file
from measurement import Result, compare, cpu_seconds_of, seconds_of
from projects import (
    ONE_THREAD,
    PACKAGES,
    PANDAS,
    SMALL_SCRIPT,
    TORCH,
    TRAIN,
    add_venv,
    array_lines,
    install_into,
    single_lines,
)

UP = "zg up --cpus 2"
# Commands that take milliseconds vary more, so they get this many times the rounds.
SHORT_FACTOR = 10
# Writes 1 GB in which no block repeats or can be compressed, faster than /dev/urandom does.
WRITE_GIGABYTE = """\
import os

random = memoryview(os.urandom(10_000_100))
with open("big", "wb") as big:
    for shift in range(100):
        big.write(random[shift : shift + 10_000_000])
"""


@contextmanager
def start(programs):
    """Yields Ann, in an empty project, with both clusters running."""
    with Machine("laptop", programs) as laptop:
        copy_file(Path(shutil.which("hq")), laptop.bin / "hq")
        ann = laptop.shell("ann", "ann", Person, **ONE_THREAD)
        ann.ok(UP)

        ann.start("hq-server", "hq server start --host 127.0.0.1", "Version")
        ann.start("hq-worker", "hq worker start --cpus 2")
        ann.ok("hq worker wait 1")
        yield ann


def true(ann, rounds):
    ann.write({"data": "hello\n"})

    lines = single_lines("/bin/true", "--no-input")
    yield compare("one `/bin/true`, with `--no-input`", ann, lines, rounds * SHORT_FACTOR)

    yield compare("one `/bin/true`", ann, single_lines("/bin/true"), rounds * SHORT_FACTOR)

    lines = array_lines(1000, "/bin/true", "--no-input")
    yield compare("1,000 of `/bin/true`, with `--no-input`", ann, lines, rounds)


def output_file(ann, rounds):
    ann.write({"data": "hello\n"})

    for size, command in [("4 bytes", "echo $N"), ("100 kB", "head -c 100000 /dev/urandom")]:
        lines = array_lines(1000, f"sh -c '{command} > out-$N'")
        yield compare(f"1,000 chunks that write {size}", ann, lines, rounds, "rm -f out-*")


def each_file(ann, rounds):
    ann.write({f"texts/{number:04}": f"text number {number}\n" * 50 for number in range(3000)})
    ann.ok("ls texts/* > ../list")

    # Each side keeps what `wc` prints.
    hq = "hq submit --wait --stderr none --stdout '../printed/%{TASK_ID}' --each-line ../list"
    lines = {
        "local": "xargs -P2 -n1 sh -c 'wc $0' < ../list",
        "hyperqueue": f"{hq} -- sh -c 'wc $HQ_ENTRY'",
        "ziggurat": "zg run --each-file 'texts/*' -- sh -c 'wc $0' {file}",
    }
    yield compare("`wc` of each of 3,000 files", ann, lines, rounds, "rm -rf ../printed")


def script(ann, rounds):
    python = add_venv(ann)
    ann.write({"small.py": SMALL_SCRIPT})

    lines = single_lines(f"{python} small.py")
    yield compare("a small script, with an empty venv", ann, lines, rounds * SHORT_FACTOR)


def pandas(ann, rounds):
    python = add_venv(ann, PACKAGES)
    ann.write({"small.py": SMALL_SCRIPT, "train.py": TRAIN})
    ann.ok(f"zg submit --wait -- {python} small.py")

    lines = single_lines(f"{python} small.py")
    yield compare("a small script, with pandas and scikit-learn", ann, lines, rounds * SHORT_FACTOR)

    lines = single_lines(f"{python} train.py")
    yield compare("warm `train.py`", ann, lines, rounds, "rm -f model-*")


def stored_bytes(ann):
    return sum(file["length"] for file in ann.json("file list --all", "files"))


def repository(ann, rounds):
    files = {}
    for number in range(50_000):
        files[f"part{number // 1000}/module{number // 20}/{number}.c"] = f"int n{number};\n" * 20
    ann.write(files)

    # The threshold puts all objects into one pack, as in a clone.
    ann.ok("git init -q && git -c core.bigFileThreshold=1 add .")
    ann.ok("git -c user.name=Ann -c user.email=ann@example.org -c gc.auto=0 commit -q -m first")

    # Git's lock file would change `.git` between the runs of zg.
    lines = {"local": "git --no-optional-locks status", "ziggurat": "zg run -- true"}
    yield compare("`true` among 50,000 files; locally `git status`", ann, lines, rounds)

    before = stored_bytes(ann)
    result = compare("the same after an edit", ann, lines, rounds, "echo >> part0/module0/0.c")
    result.counts = f"{(stored_bytes(ann) - before) / (rounds + 1) / 1000:.1f} kB stored"
    yield result


def read(ann, rounds):
    ann.write({"write.py": WRITE_GIGABYTE})
    command = "sh -c 'cat big > /dev/null'"

    lines = {"local": command, "ziggurat": f"zg run --input big -- {command}"}
    work = "CPU time: read a new 1 GB"
    yield compare(work, ann, lines, rounds, "python3 write.py", cpu_seconds_of, warm_up=False)


def write(ann, rounds):
    ann.write({"write.py": WRITE_GIGABYTE})
    command = "python3 write.py"

    lines = {"local": command, "ziggurat": f"zg run --get . -- {command} && test -s big"}
    work = "CPU time: write 1 GB, and fetch it"
    yield compare(work, ann, lines, rounds, "rm -f big", cpu_seconds_of, warm_up=False)


@contextmanager
def new_workers(ann, names):
    """Starts workers that share the network of Ann's machine, but none of its files."""
    laptop = ann.machine
    with ExitStack() as machines:
        for name in names:
            machine = machines.enter_context(Machine(name, laptop.bin, network_of=laptop))
            owner = machine.shell("ann", "ann")
            ann.ok("zg invite worker")
            owner.start("worker", f"zg join {hand_over('worker', ann, owner)} --cpus 1", "ready:")
        yield


def cold_workers(ann, rounds):
    command = f"{add_venv(ann, PANDAS)} -c 'import pandas'"
    ann.ok(f"zg submit --wait -- {command}")

    times = []
    for round_number in range(rounds):
        # The storage node must not have cached the blocks of the previous round.
        ann.ok(f"zg down && {UP}")

        names = [f"worker{round_number}-{number}" for number in range(20)]
        line = f"printf '%s\\n' {' '.join(names)} | xargs -P0 -I@ zg run --node @ -- {command}"
        with new_workers(ann, names):
            times.append(cpu_seconds_of(ann, line, "zg-storage"))
    yield Result("CPU time of storage: `import pandas` on 20 new workers", times)


def seconds_of_first_run(ann, line):
    """Times a line with a cluster that has stored nothing, and a client without an index."""
    ann.ok(f"echo yes | zg down --purge && rm -rf ~/.cache && {UP} && sync")
    seconds = seconds_of(ann, line)

    # Its background upload would slow down the next line.
    ann.stop_serving_files()
    return seconds


def torch(ann, rounds):
    command = f"{add_venv(ann, TORCH)} -c 'import torch'"
    ann.timeout = 1800
    # uv installs packages without bytecode.
    prepare = "find .venv -name __pycache__ -prune -exec rm -r {} +"

    lines = {"local": command, "ziggurat": f"zg run -- {command}"}
    work = "`import torch`, first run"
    yield compare(work, ann, lines, rounds, prepare, seconds_of_first_run, warm_up=False)


def pyenv(ann, rounds):
    # A copy of the system's Python, with packages, in pyenv's layout.
    library = Path(ann.ok("python3 -c 'import os; print(os.__file__)'").strip()).parent
    prefix = ann.home / ".pyenv/versions/3"
    ann.ok(f"mkdir -p {prefix}/{{bin,lib}} && cp $(type -p python3) {prefix}/bin")
    ann.ok(f"cp -a {library} {prefix}/lib")
    install_into(ann, prefix / "lib" / library.name / "site-packages", *PACKAGES)

    shim = f'#!/bin/sh\nexec {prefix}/bin/python3 "$@"\n'
    ann.write({"../.pyenv/shims/python": shim, "run.sh": "python -c 'print(1)'\n"})
    ann.variables["PATH"] = f"{ann.home}/.pyenv/shims:{ann.variables['PATH']}"
    ann.ok("python -c 'import sys; print(sys.prefix)'", f"{prefix}\n")

    lines = {"local": "sh run.sh", "ziggurat": "zg run -- sh run.sh"}
    work = "a script starts pyenv's Python, first run"
    yield compare(work, ann, lines, rounds, measure=seconds_of_first_run, warm_up=False)

    yield compare("a script starts pyenv's Python, later runs", ann, lines, rounds)


ROWS = {
    "true": true,
    "output_file": output_file,
    "each_file": each_file,
    "script": script,
    "pandas": pandas,
    "repository": repository,
    "read": read,
    "write": write,
    "cold_workers": cold_workers,
    "torch": torch,
    "pyenv": pyenv,
}
