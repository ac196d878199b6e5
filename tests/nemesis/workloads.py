"""What users do while the faults happen. Each workload knows the right result of its commands.

A workload is a function of a person and a round's name. It raises if the contract is broken, and
may return a word for a special but allowed outcome, which the report counts.
"""

import hashlib
import random

from lab import CommandFailed, make_venv

SMALL = "--cpus 0.2"


def digest(text):
    return hashlib.sha256(text.encode()).hexdigest()


def read(ann, path):
    return (ann.directory / path).read_text()


def workspace(ann, name):
    """An array reads files outside of the project, which the laptop uploads on request."""
    inputs = {chunk: random.Random(f"{name} {chunk}").randbytes(100_000).hex() for chunk in "123"}
    ann.ok("rm -rf out ~/data/*")
    ann.write({f"../data/{name}.{chunk}": text for chunk, text in inputs.items()})
    ann.write({"job.sh": f"sleep 2; sha256sum < ~/data/{name}.$ZG_CHUNK > sum; sleep 2"})

    ann.ok(f"zg run --name {name} {SMALL} --array 1-3 --get out -- sh job.sh")

    for chunk, text in inputs.items():
        assert read(ann, f"out/{chunk}/sum") == f"{digest(text)}  -\n"


def short_chunks(ann, name):
    """Slots run ranges of chunks. Each chunk lists what it finds, and leaves files behind."""
    ann.ok("rm -rf out")
    script = "ls -A /tmp $ZG_OUTPUT_DIR | grep mark; ls | grep mark; echo $ZG_CHUNK | tee mark"
    ann.write({"job.sh": f"{script} /tmp/mark\n"})

    numbers = range(1, 301)
    run = f"zg run --name {name} {SMALL} --array 1-300 --keep-order --get out -- sh job.sh"
    ann.ok(run, "".join(f"{number}\n" for number in numbers))

    for number in numbers:
        assert read(ann, f"out/{number:03}/mark") == f"{number}\n"


def pipe(ann, name):
    """Input and output are streamed."""
    piece = "".join(f"{name} {number}\n" for number in range(5_000))
    ann.write({"../piece": piece})

    feed = "for _ in 1 2 3 4 5 6; do cat ~/piece; sleep 1; done"
    output = ann.ok(f"{feed} | zg run --name {name} {SMALL} -- cat")

    assert digest(output) == digest(6 * piece)


def cache(ann, name):
    """One input changes in each round, and a file that all chunks read changes now and then."""
    chance = random.Random(name)
    ann.write({f"in/{chance.randrange(3)}": f"{name}\n", "job.sh": "sleep 3; cat common $1"})
    if chance.random() < 0.25 or not (ann.directory / "common").exists():
        ann.write({"common": f"common {name}\n"})

    local = ann.ok("for file in in/*; do cat common $file; done")
    sweep = "--cache --keep-order --each-file 'in/*' -- sh job.sh {file}"
    ann.ok(f"zg run --name {name} {SMALL} {sweep}", local)


def gang(ann, name):
    """One chunk runs on two workers, and each writes a result."""
    ann.ok("rm -rf out")
    script = 'for rank in 0 1; do zg on $rank "sleep 2; cat name > copy$rank" || exit; done'
    ann.write({"name": name, "job.sh": script})

    ann.ok(f"zg run --name {name} {SMALL} --nodes 2 --get out -- sh job.sh")

    assert [read(ann, "out/copy0"), read(ann, "out/copy1")] == [name, name]


CALLS = """import sys, time
from pathlib import Path
from ziggurat import Executor

def call(number):
    time.sleep(1)
    text = f"{Path('turn').read_text()} {number}"
    Path(f"out{number}").write_text(text)
    return text

with Executor(2, cpus=0.2, name=sys.argv[1]) as executor:
    for turn in range(4):
        Path("turn").write_text(f"{sys.argv[1]} {turn}")
        for number, text in enumerate(executor.map(call, range(4))):
            print(text, Path(f"out{number}").read_text(), sep=",")
"""


def executor(ann, name):
    """Calls read a file that the caller keeps changing, and write files for the caller."""
    if not (ann.home / "venv").exists():
        make_venv(ann.home / "venv")
    ann.write({"calls.py": CALLS})

    texts = [f"{name} {turn} {number}" for turn in range(4) for number in range(4)]
    ann.ok(f"~/venv/bin/python calls.py {name}", "".join(f"{text},{text}\n" for text in texts))


RANDOM_ROWS = """echo header
for _ in $(seq 16); do cat /proc/sys/kernel/random/uuid; sleep 0.5; done | tee rows
sha256sum < rows
"""


def random_output(ann, name):
    """Each attempt prints other rows, so the outputs of two attempts must not be joined."""
    ann.write({"job.sh": RANDOM_ROWS})

    ended = ann.run(f"zg run --name {name} {SMALL} -- sh job.sh")
    if ended.code != 0 and "not the output of its last attempt" not in ended.error:
        raise CommandFailed(str(ended))

    stored = ann.ok(f"zg wait {name} >&2 && zg logs {name}")
    header, *rows, checksum = stored.splitlines(keepends=True)
    assert (header, len(rows), checksum) == ("header\n", 16, f"{digest(''.join(rows))}  -\n")

    if ended.code == 0:
        assert ended.output == stored
        return None
    assert not stored.startswith(ended.output), f"it has failed needlessly: {ended}"
    return "refused"


STEPS = 16
COUNTER = f"""touch steps
while step=$(($(wc -l < steps) + 1)); [ $step -le {STEPS} ]; do
    sleep 0.5
    (cat steps; echo $step $ZG_ATTEMPT) > next && mv next steps
done
"""


def checkpoint(ann, name):
    """A counter resumes from its own file, in which it notes the attempt of each step."""
    ann.ok("rm -rf out")
    ann.write({"job.sh": COUNTER})

    ann.ok(f"zg run --name {name} {SMALL} --checkpoint=1s --get out -- sh job.sh")

    lines = [line.split() for line in read(ann, "out/steps").splitlines()]
    attempts = [int(attempt) for _, attempt in lines]
    assert [int(step) for step, _ in lines] == list(range(1, STEPS + 1))
    assert attempts == sorted(attempts)
    return "resumed" if attempts[0] != attempts[-1] else None


# It runs for longer than the masters wait for a stalled worker.
WRITER = """hostname > /team/host
for step in $(seq 100); do echo $ZG_ATTEMPT >> /team/$1; sleep 0.25; done
"""


def shared(ann, name):
    """Attempts append their numbers to a file in a directory that was detected as shared."""
    ann.write({"job.sh": WRITER})

    ann.ok(f"zg run --name {name} {SMALL} -- sh job.sh {name}")

    attempts = [int(word) for word in ann.ok(f"cat /team/{name}").split()]
    assert attempts == sorted(attempts) and attempts.count(attempts[-1]) == 100
    return "moved" if attempts[0] != attempts[-1] else None


WORKLOADS = [
    workspace,
    short_chunks,
    pipe,
    cache,
    gang,
    executor,
    random_output,
    checkpoint,
    shared,
]
