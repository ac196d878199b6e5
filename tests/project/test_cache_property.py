"""After any sequence of edits, a cached job prints what an uncached one prints, and a chunk that no
edit concerns does not run.

The workers stay warm, and all files have the same size and often the same time. `CACHE_SEED` and
`CACHE_STEPS` choose another sequence for the slow case.
"""

import csv
import io
import os
import random
from typing import NamedTuple

import pytest

from lab import KINDS, Cluster
from lab.runs import RANDOM

SEED = int(os.environ.get("CACHE_SEED", "1"))
STEPS = int(os.environ.get("CACHE_STEPS", "15"))

FILES = ["a", "b", "d/a", "d/b", "d/e/a", "f/a", "mod.py", "d/mod.py", "made"]
# A copy does not have these.
OUTER_FILES = ["../beside/a"]
# Three areas of a shared directory: scripts find the first by themselves, cells of the tables name
# the files of the second, and `--input` names the third.
SHARED_FILES = {
    area: [f"/data/{area}/{name}" for name in ["a", "a.idx", "b", "d/a"]]
    for area in ["unnamed", "cell", "input"]
}

# Each uses paths in another way. Those that write first list a directory that the overlay merges.
READING_SCRIPTS = [
    "cat {path}",
    "test -e {path} && echo yes",
    "test -x {path} && echo yes",
    "test -L {path} && readlink {path}",
    "stat -c %F {path}",
]
SCRIPTS = [
    *READING_SCRIPTS,
    "echo d/*",
    "touch d/new new; ls . d; wc -c {path}",
    "touch new; ls > /dev/null; cat {path}",
    "find d f -type f | sort | xargs -r cat",
    "echo more >> {path}; cat {path}",
    "mv {path} moved; cat moved",
    "rm {path}; rmdir d/e; ls d",
    'cd "$ZG_INPUT_DIR"; cat {path}',
    "cat a > made; cat made",
]
UNNAMED_SCRIPTS = [
    "echo /data/unnamed/*",
    "find /data/unnamed -type f | sort | xargs -r cat",
    "cat linked/a linked/d/a",
]
PROGRAMS = {
    "imports.py": "import sys\nsys.path.append('d')\nimport mod\nprint(mod.A)",
    "walks.py": (
        "import os\nopen('new', 'w').close()\n"
        "for top, _, names in sorted(os.walk('d')):\n"
        "    if '__pycache__' not in top:\n"
        "        print(top, [(it, os.lstat(f'{top}/{it}').st_size) for it in sorted(names)])"
    ),
}

# The options and the script of each job. `@` stands for the prefix of the jobs' names.
JOBS = {
    # The listing of the bytecode's directory is the one difference that is intended.
    "scripts": (
        "--each-row ../scripts.csv",
        '(eval "$ZG_PARAM_script") 2>&1 | grep -v __pycache__',
    ),
    "first": (
        "--each-row ../samples.csv --input /data/input",
        "(echo {name} $ZG_CHUNK; cat {path} {path}.idx /data/input/a /data/input/d/*) 2>&1 "
        "| tee first",
    ),
    "second": ("--input 'job:@first.{#}/first'", "(echo {name} $ZG_CHUNK; cat first) | tee second"),
    "numbered": ("--input 'job:@second.{#}/second'", "echo {#}; cat second"),
    "total": ("--input job:@second:all", "grep -r . all | sort"),
}


class Row(NamedTuple):
    name: str
    script: str
    path: str
    # The area whose edits may make the row run again.
    area: str


class Chunk(NamedTuple):
    # A random word, which is new if the chunk has run.
    word: str
    output: str


@pytest.fixture(scope="module")
def cluster(programs, kind):
    with Cluster(programs, shared=["/data"], **KINDS[kind]) as cluster:
        yield cluster


def file_edits(choose, files):
    path = choose.choice(files)
    other = choose.choice(files)
    text = f"A = {choose.randrange(3)}"
    parent = f"mkdir -p $(dirname {path})"
    return [
        f"{parent}; rm -rf {path}; echo {text} > {path}",
        f"{parent}; rm -rf {path}; echo {text}0 > {path}",
        f"echo {text} > {path}",
        f"rm -rf {path}",
        f"chmod {choose.choice(['+x', '-x', 'g+w'])} {path}",
        f"{parent}; rm -rf {path}; mkdir {path}",
        f"{parent}; ln -sfrn {other} {path}",
        f"mv {path} {other}",
        f"touch -c {path}",
    ]


def edit_project(choose, files):
    return choose.choice(
        [
            *file_edits(choose, files),
            f"rm -rf {choose.choice(['d', 'd/e', 'f'])}",
            "zg run --get . --force --shell 'cat b > made'",
            "rm -rf __pycache__ d/__pycache__; python3 -m compileall -q mod.py; sleep 1",
        ]
    )


def edit_shared(choose, area):
    # Shared files are compared by their times, so no two versions may have the same one.
    return choose.choice(file_edits(choose, SHARED_FILES[area])) + "; sleep 0.02"


def edit_rows(choose, rows):
    """Inserts a row, and may remove one and reorder all."""
    new = choose.choice(rows)._replace(name=f"new{choose.getrandbits(32)}")
    if choose.random() < 0.5:
        rows.remove(choose.choice(rows))
    rows.insert(choose.randrange(len(rows)), new)
    if choose.random() < 0.5:
        choose.shuffle(rows)


def make_scripts(choose, files, is_copy):
    scripts = {(it.format(path=choose.choice(files)), "", "project") for it in SCRIPTS * 3}
    scripts |= {(f"python3 {it} 2> /dev/null || echo failed", "", "project") for it in PROGRAMS}

    for script in READING_SCRIPTS:
        path = choose.choice(SHARED_FILES["cell"])
        scripts.add((script.format(path=path), path, "cell"))
    if not is_copy:
        for script in READING_SCRIPTS + UNNAMED_SCRIPTS:
            scripts.add((script.format(path=choose.choice(SHARED_FILES["unnamed"])), "", "unnamed"))

    return [Row(f"script{number}", *it) for number, it in enumerate(sorted(scripts))]


def as_csv(rows):
    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows([Row._fields, *rows])
    return text.getvalue()


def run_jobs(ann, prefix, option):
    """Runs all jobs. Returns their chunks, by the names of the job and the row."""
    for job, (options, script) in JOBS.items():
        name = "all" if job == "total" else "{name}"
        ann.ok(
            f"zg submit {option} --name {prefix}{job} {options.replace('@', prefix)} "
            f"--shell 'echo @@ {job} {name} $({RANDOM}); {script}; true'"
        )

    logs = ann.ok(" && ".join(f"zg wait {prefix}{it} >&2 && zg logs {prefix}{it}" for it in JOBS))
    chunks = {}
    for log in logs.split("@@ ")[1:]:
        header, output = log.split("\n", 1)
        job, name, word = header.split()
        chunks[job, name] = Chunk(word, output)
    return chunks


@pytest.mark.parametrize("steps", [3, pytest.param(STEPS, marks=pytest.mark.slow)])
@pytest.mark.kinds("rootless", slow=["root", "bare"])
@pytest.mark.needs("git")
def test_each_cached_run_equals_the_uncached_one(ann, cluster, steps):
    is_copy = bool(cluster.missing_capabilities)
    files = FILES if is_copy else FILES + OUTER_FILES
    choose = random.Random(SEED)
    ann.write({**PROGRAMS, **{name: "A = 0\n" for name in files if name != "made"}})
    ann.ok("git init -q .; mkdir -p ../beside; zg allow ../beside; ln -s /data/unnamed linked")
    for area, paths in SHARED_FILES.items():
        ann.ok(f"mkdir -p /data/{area}/d; echo A = 0 | tee {' '.join(paths)}")

    scripts = make_scripts(choose, files, is_copy)
    samples = [Row(f"sample{n}", "", path, "cell") for n, path in enumerate(SHARED_FILES["cell"])]
    history = []
    earlier = {}

    for step in range(steps):
        # Each fourth step leaves the project alone, so that its readers must be reused.
        edited = {area for area in SHARED_FILES if choose.random() < 0.5}
        edits = [edit_shared(choose, area) for area in sorted(edited) * 2]
        if step % 4 != 3:
            edited.add("project")
            edits += [edit_project(choose, files) for _ in range(choose.randint(1, 3))]
        ann.run("; ".join(edits))

        if step % 3 != 0:
            edit_rows(choose, scripts)
            edit_rows(choose, samples)
        ann.write({"../scripts.csv": as_csv(scripts), "../samples.csv": as_csv(samples)})
        history += [*edits, f"step {step} has {' '.join(row.name for row in samples)}"]

        expected = run_jobs(ann, "plain-", "")
        found = run_jobs(ann, "cached-", "--cache")
        report = "\n".join([f"CACHE_SEED={SEED}, after:", *history])
        assert len(expected) == len(scripts) + 3 * len(samples) + 1
        assert found.keys() == expected.keys(), report

        rows = {row.name: row for row in scripts + samples}
        for (job, name), chunk in found.items():
            subject = f"{job} {rows.get(name)}\n{report}"
            assert chunk.output == expected[job, name].output, subject

            before = earlier.get((job, name))
            if before is None or is_copy:
                continue
            if job == "scripts":
                may_run = rows[name].area in edited
            elif job == "first":
                may_run = bool(edited & {"cell", "input"})
            else:
                # A later stage prints all of its inputs, but its inherited row names a file too.
                has_edited_cell = name in rows and "cell" in edited
                may_run = chunk.output != before.output or has_edited_cell
            assert may_run or chunk.word == before.word, (
                f"ran needlessly: {subject}\n{ann.ok(f'zg explain cached-{job}')}"
            )
        earlier = found

    if not is_copy:
        assert run_jobs(ann, "cached-", "--cache") == earlier, "an unchanged job has run again"
