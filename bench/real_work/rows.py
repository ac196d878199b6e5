"""The work that is timed.

Each row prepares a project, and returns a function that yields its results at the current delay.
"""

import os
import statistics
import sys

from bench_site import Result, seconds_of

PACKAGES = ["pandas==2.3.3", "scipy==1.17.1", "scikit-learn==1.9.1", "numpy==2.4.6"]
TRAIN = """\
import os

import pandas, scipy.stats, sklearn.linear_model

with open(f"model-{os.getpid()}", "w") as model:
    model.write("weights")
print("trained")
"""
# HyperQueue writes the output of each task to a file, unless that is turned off.
HQ = "hq submit --wait --stdout none --stderr none"
MB = 1_000_000


def array_lines(count, command, options=""):
    """The same command, `count` times. `$N` is a number that differs between the runs."""
    return {
        "local": f"seq {count} | xargs -P2 -I@ {command.replace('$N', '@')}",
        "hyperqueue": f"{HQ} --array 1-{count} -- {command.replace('$N', '$HQ_TASK_ID')}",
        "ziggurat": f"zg run {options} --array 1-{count} -- {command.replace('$N', '$ZG_CHUNK')}",
    }


def single_lines(command, options=""):
    return {
        "local": command,
        "hyperqueue": f"{HQ} -- {command}",
        "ziggurat": f"zg run {options} -- {command}",
    }


def with_venv(site, packages=(), installer="pip"):
    """A person whose venv is active."""
    person = site.new_person()
    venv = person.directory / ".venv"
    person.ok("python3 -m venv .venv")
    if packages and installer == "pip":
        person.install(venv / "bin/pip", "install", "--quiet", *packages)
    elif packages:
        tools = person.home / "tools"
        person.install(sys.executable, "-m", "pip", "install", "--quiet", "--target", tools, "uv")
        options = ["--quiet", "--no-cache", "--python", venv / "bin/python"]
        person.install(tools / "bin/uv", "pip", "install", *options, *packages)

    person.activate(venv)
    person.variables["VIRTUAL_ENV"] = str(venv)
    # HyperQueue does not pass on environment variables.
    person.python = f"'{venv}/bin/python'"
    return person


def write_files(person, directory, count, content):
    (person.directory / directory).mkdir()
    for number in range(count):
        (person.directory / directory / f"{number:04}").write_bytes(content(number))
    person.give(person.home)


def true(site):
    person = site.new_person()

    def measure():
        yield site.compare("one `/bin/true`", person, single_lines("/bin/true", "--no-input"))
        lines = array_lines(1000, "/bin/true", "--no-input")
        yield site.compare("1,000 of them", person, lines)

    return measure


def output_file(site):
    person = site.new_person()
    person.write({"data": "hello\n"})

    def measure():
        lines = array_lines(1000, "sh -c 'echo $N > out-$N'")
        yield site.compare("1,000 chunks that write a file", person, lines, "rm -f out-*")

    return measure


def each_file(site):
    person = site.new_person()
    write_files(person, "texts", 3000, lambda number: f"text number {number}\n".encode() * 50)
    person.ok("ls texts/* > ../list")
    # Each side keeps what `wc` prints.
    hq = "hq submit --wait --stderr none --stdout '../printed/%{TASK_ID}' --each-line ../list"
    lines = {
        "local": "xargs -P2 -n1 sh -c 'wc $0' < ../list",
        "hyperqueue": f"{hq} -- sh -c 'wc $HQ_ENTRY'",
        "ziggurat": "zg run --each-file 'texts/*' -- sh -c 'wc $0' {file}",
    }

    def measure():
        yield site.compare("`wc` of each of 3,000 files", person, lines, "rm -rf ../printed")

    return measure


def script(site):
    person = with_venv(site)
    person.write({"small.py": "import json\nprint(json.dumps([1]))\n"})

    def measure():
        lines = single_lines(f"{person.python} small.py")
        yield site.compare("one small script with a venv", person, lines)

    return measure


def train(site, installer):
    person = with_venv(site, PACKAGES, installer)
    person.write({"train.py": TRAIN})
    command = f"{person.python} train.py"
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
        yield site.compare(work, person, array_lines(6, command), cleanup)

        seconds, local, megabytes, trips = medians(site, run_on_new_worker)
        counts = f"{megabytes:.0f} MB, {trips:.0f} round trips"
        yield Result(f"`train.py` on a new worker, from {installer}", seconds, local, counts=counts)

        if installer == "pip":
            seconds, trips = medians(site, edit_and_run)
            yield Result("edit a line, run it", seconds, counts=f"{trips:.0f} round trips")

    return measure


def medians(site, run):
    """The median of each value that `run` returns."""
    return map(statistics.median, zip(*[run() for _ in range(site.rounds)]))


def many_files(site):
    count, size = 2000, 110_000
    person = site.new_person()
    write_files(person, "pictures", count, lambda _: os.urandom(size))
    command = "--input pictures -- sh -c 'cat pictures/* | wc -c'"
    person.ok(f"zg run {command}", f"{count * size}\n")

    def run_on_new_worker():
        with site.new_worker() as worker, worker.link.measure() as traffic:
            seconds = seconds_of(person, f"zg run --node {worker.name} {command}")
        return seconds, traffic.content_round_trips

    def measure():
        seconds, trips = medians(site, run_on_new_worker)
        counts = f"{count * size / seconds / site.rate:.2f} of the link, {trips:.0f} round trips"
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
            seconds, trips = medians(site, lambda: run(verb))
            yield Result(f"`{verb}` of 10,000 chunks", seconds, counts=f"{trips:.0f} round trips")

    return measure


ROWS = {
    "true": true,
    "output_file": output_file,
    "each_file": each_file,
    "script": script,
    "pip": lambda site: train(site, "pip"),
    "uv": lambda site: train(site, "uv"),
    "many_files": many_files,
    "results": results,
}
