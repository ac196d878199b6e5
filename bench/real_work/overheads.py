"""What a feature adds to a chunk or to a byte, on the machine of `one_machine`.

Where a row names another baseline than a local run, its time is in the column of the local run.
"""

import itertools
from collections.abc import Iterator

from lab import Person
from lab.store import KEY, SECRET, Store
from measurement import Result, compare, cpu_seconds_of, seconds_of

CHUNKS = 1000
OBJECTS = 500
STAGE = """
[[job]]
name = "{name}"
array = "1-{chunks}"
input = {inputs}
shell = "cat {source} > {name}"
"""
# Prints 1 GB in which no block repeats or can be compressed.
PRINT_GIGABYTE = """\
import os, sys

random = memoryview(os.urandom(10_000_100))
for shift in range(100):
    sys.stdout.buffer.write(random[shift : shift + 10_000_000])
"""


def below_tmp(ann: Person, rounds: int) -> Iterator[Result]:
    ann.write({"data": "hello\n"})
    ann.ok("mkdir /tmp/project && cp data /tmp/project")

    array = f"zg run --array 1-{CHUNKS} -- /bin/true"
    lines = {"local": array, "ziggurat": f"cd /tmp/project && {array}"}
    yield compare("1,000 of `/bin/true` below `/tmp`; baseline: in the home", ann, lines, rounds)


def pipeline(ann: Person, rounds: int) -> Iterator[Result]:
    def stage(name: str, source: str, inputs: list[str]) -> str:
        return STAGE.format(name=name, chunks=CHUNKS // 2, inputs=inputs, source=source)

    first = stage("first", "data", [])
    apart = first + stage("second", "data", [])
    chained = first + stage("second", "first", ["job:first.{#}/first"])
    ann.write({"data": "hello\n", "apart.toml": apart, "chained.toml": chained})

    lines = {"local": "zg run --file apart.toml", "ziggurat": "zg run --file chained.toml"}
    work = "CPU time: two stages of 500 chunks; baseline: two arrays"
    yield compare(work, ann, lines, rounds, measure=cpu_seconds_of)


def cache(ann: Person, rounds: int) -> Iterator[Result]:
    ann.write({"data": "hello\n"})
    array = f"--array 1-{CHUNKS} --shell 'cat data > out-$ZG_CHUNK'"
    lines = {"local": f"zg run {array}", "ziggurat": f"zg run --cache {array}"}

    # Each round has other keys.
    numbers = itertools.count()

    def cpu_seconds_of_new(person: Person, line: str) -> float:
        return float(cpu_seconds_of(person, f"{line}' # {next(numbers)}'"))

    work = "CPU time: 1,000 misses of the cache; baseline: no cache"
    yield compare(work, ann, lines, rounds, measure=cpu_seconds_of_new)

    work = "CPU time: 1,000 hits of the cache; baseline: no cache"
    yield compare(work, ann, lines, rounds, measure=cpu_seconds_of)


def objects(ann: Person, rounds: int) -> Iterator[Result]:
    store = Store(ann.machine)
    ann.variables |= {name: it for name, it in store.shell.variables.items() if "RCLONE" in name}
    keys = f"AWS_ACCESS_KEY_ID={KEY} AWS_SECRET_ACCESS_KEY={SECRET}"
    ann.ok(f"{keys} AWS_ENDPOINT_URL={store.endpoint} zg store add s3://lab")

    # A worker remembers the objects that it has fetched, so each run gets new ones.
    runs = itertools.count()

    def seconds_of_new(person: Person, line: str) -> float:
        run = next(runs)
        store.write({f"{run}/{it}": f"{run:3} {it:3}\n" * 500 for it in range(OBJECTS)})
        return float(seconds_of(person, line.replace("RUN", str(run))))

    rclone = f"{ann.machine.directory}/software/bin/rclone"
    lines = {
        "local": f"{rclone} -q copy s3:lab/RUN ../RUN && ls ../RUN/* | xargs -P2 -n1 wc",
        "ziggurat": "zg run --each-file 's3://lab/RUN/*' -- wc {file}",
    }
    work = "`wc` of each of 500 objects of 4 kB in S3; locally rclone and xargs"
    yield compare(work, ann, lines, rounds, measure=seconds_of_new, warm_up=False)


def prompt(ann: Person, rounds: int) -> Iterator[Result]:
    def seconds_after_end(person: Person, line: str) -> float:
        end, prompt = map(float, person.ok(f"{line}; echo $EPOCHREALTIME").split())
        return prompt - end

    command = "bash -c 'sleep 1.1; echo $EPOCHREALTIME'"
    lines = {"local": command, "ziggurat": f"zg run -- {command}"}
    work = "from the end of a program of 1.1 s to the prompt"
    yield compare(work, ann, lines, rounds, measure=seconds_after_end)


def pipe(ann: Person, rounds: int) -> Iterator[Result]:
    ann.write({"print.py": PRINT_GIGABYTE})
    source = "python3 print.py"

    for work, run in [
        ("CPU time: 1 GB of output through a pipe", f"zg run -- {source} | wc -c"),
        ("CPU time: 1 GB of input through a pipe", f"{source} | zg run -- wc -c"),
    ]:
        lines = {"local": f"{source} | wc -c", "ziggurat": run}
        yield compare(work, ann, lines, rounds, measure=cpu_seconds_of, warm_up=False)


ROWS = {
    "below_tmp": below_tmp,
    "pipeline": pipeline,
    "cache": cache,
    "objects": objects,
    "prompt": prompt,
    "pipe": pipe,
}
