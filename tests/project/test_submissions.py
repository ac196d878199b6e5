"""The job that each command line of `submissions.txt` submits, with its files and its notes.

In that file, `## NAME` starts a cluster of `SITES`, `#` begins a comment, and `$` a command. The
output follows, and then the definition of each new job. For a job with a workspace, `+` and `-`
show only its difference from the cluster's first job. `pytest -m slow --record` rewrites the file.
"""

import json
import re
from contextlib import ExitStack
from pathlib import Path

import pytest

from lab import KINDS, Cluster

TRANSCRIPT = Path(__file__).with_name("submissions.txt")

# For each cluster: the kind of its worker, and what that has in common with the laptop.
SITES = {
    "apart": ("rootless", None),
    "apart, cannot mount": ("bare", None),
    "shared": ("rootless", "directories"),
    "shared, cannot mount": ("bare", "directories"),
    "same computer": ("rootless", "computer"),
    "same computer, cannot mount": ("bare", "computer"),
}

FILES = {
    ".env": "A=1\n",
    ".gitignore": "ignored\n",
    "ignored/a": "ignored\n",
    "work.sh": "#!/bin/sh\n#ZG --mem 100MiB\necho work\n",
    "batch.sh": "#!/bin/sh\n#SBATCH --hold\necho batch\n",
    "rows/a.csv": "1\n",
    "rows/b.csv": "2\n",
    "sheet.csv": "sample,reads\na,rows/a.csv\nb,rows/b.csv\n",
    "lines": "rows/a.csv\nrows/b.csv\n",
    "graph.toml": (
        '[[job]]\nname = "one"\nparam = ["a=1,2"]\ncommand = ["echo", "{a}"]\n'
        '[[job]]\nname = "two"\ninput = ["job:one.{#}:in"]\ncommand = ["ls", "in"]\n'
    ),
    "../data/c.csv": "3\n",
    "../data/d.csv": "4\n",
    "../bin/tool": "#!/bin/sh\necho tool\n",
    "../.ssh/id_rsa": "key\n",
    "../plain/e": "5\n",
    "../env/conda-meta/history": "",
    "../env/bin/program": "#!/bin/sh\n",
}

# The parts of a definition that describe the computer which runs the test.
OF_THIS_COMPUTER = {"listed_at", "file_systems", "stack_limit", "architecture", "machine_id"}
MASKS = [
    (r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "ID"),
    (r"\b[0-9a-f]{32,}\b", "HASH"),
    (r"\d{4}-\d\d-\d\dT[\d:.]+Z", "TIME"),
    (r', "TZ"', ""),
]


def start(cleanup, programs, kind, in_common):
    """Starts a cluster with one worker, and returns Ann in her project."""
    options = KINDS[kind] | {"homes": "/home", "workers": 0}
    cluster = cleanup.enter_context(Cluster(programs, **options))
    laptop = cluster.laptop
    ann = cluster.login("ann")
    if in_common == "computer":
        laptop.owner = ann
        ann.ok("zg invite worker; mv worker.invitation ~")
        cluster.start_worker(laptop, "--cpus 2")
    elif in_common == "directories":
        worker = cluster.add_machine("worker1", sees=[laptop], shares={"/data": laptop})
        cluster.join(worker, "--cpus 2")
    else:
        cluster.join(cluster.add_machine("worker1"), "--cpus 2")

    cleanup.enter_context(ann.session(cluster.operator))
    # A command that waits for a held job would never end.
    ann.timeout = 30
    ann.write(FILES)
    # A repository without a commit, and without git's sample hooks.
    ann.ok("git init -q --template= -b main; echo 6 > /data/f; echo 7 > /tmp/g")
    return ann


def flattened(value, name=""):
    """Yields a line for each member of a JSON object, and for each input."""
    if isinstance(value, dict):
        for key, member in value.items():
            if key not in OF_THIS_COMPUTER:
                yield from flattened(member, f"{name}.{key}".lstrip("."))
    elif name == "input":
        yield from (f"input {position}: {word}" for position, word in enumerate(value))
    else:
        yield f"{name}: {json.dumps(value)}"


def definition(ann, number):
    """The lines that describe a job: its definition, the paths that it may read, and its files."""
    job = ann.json(f"job info {number}", "job")
    spec = job["spec"] or {}
    lines = list(flattened(spec))
    if workspace := spec.get("places", {}).get("workspace"):
        record = ann.home / f".local/state/ziggurat/jobs/workspace-{workspace['grants'][:32]}"
        lines += flattened(json.loads(record.read_text()), "record")
    for place in job.get("sent", []):
        lines.append(f"sent: {place['files']} files, {place['length']} bytes of {place['path']}")

    for word in spec.get("input", []):
        file, _, path = word.partition(":")
        if path in (".", "", ".zg/chunks"):
            listing = f"zg file get {file} $D/d >&2 && find $D/d -type f -printf '%P %m\\n'"
            files = sorted(ann.ok(f"D=$(mktemp -d); {listing}; rm -r $D").splitlines())
            lines.append(f"tree {path}: {', '.join(files)}")
    return lines


def masked(ann, line):
    line = line.replace(str(ann.home), "~").replace(str(ann.home.parents[1]), "/home/LAPTOP")
    for pattern, mask in MASKS:
        line = re.sub(pattern, mask, line)
    return line.rstrip()


class Recorder:
    """Runs the commands of one cluster."""

    def __init__(self, ann):
        self.ann = ann
        self.next_job = 1
        self.first_definition = []

    def record(self, command):
        ended = self.ann.run(f"umask 022; {command}")
        lines = [f"  {line}" for line in (ended.output + ended.error).splitlines()]
        if ended.code != 0:
            lines.append(f"  exit code {ended.code}")

        while self.ann.run(f"zg job info {self.next_job}").code == 0:
            lines.append(f"  definition of job {self.next_job}:")
            lines += self.difference(definition(self.ann, self.next_job))
            self.next_job += 1
        return [masked(self.ann, line) for line in lines]

    def difference(self, lines):
        lines = [masked(self.ann, line) for line in lines]
        first = self.first_definition
        self.first_definition = first or lines

        names = {line.partition(":")[0] for line in lines}
        added = [f"  + {line}" for line in lines if line not in first]
        if not any(name.startswith("places.workspace") for name in names):
            return [f"  = {line}" for line in lines]
        missing = [line for line in first if line not in lines]
        missing = [it for it in missing if it.startswith("sent") or it.split(":")[0] not in names]
        return added + [f"  - {line}" for line in missing]


@pytest.mark.slow
@pytest.mark.needs("git")
def test_command_lines_submit_the_recorded_jobs(programs, pytestconfig):
    expected = TRANSCRIPT.read_text().splitlines()

    found = []
    with ExitStack() as cleanup:
        for line in expected:
            if not line.startswith(" "):
                found.append(line)
            if line.startswith("## "):
                cleanup.close()
                recorder = Recorder(start(cleanup, programs, *SITES[line[3:]]))
            elif line.startswith("$ "):
                found += recorder.record(line[2:])

    if pytestconfig.getoption("record"):
        TRANSCRIPT.write_text("\n".join(found) + "\n")
    else:
        assert found == expected
