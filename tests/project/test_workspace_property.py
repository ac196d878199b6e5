"""The guarantee of workspaces: after exit code 0 and `--get .`, all is as after a local run.

Trees, rules and programs are random. Hidden files are removed for the local run.
"""

import os
import random
import re
import shlex
import shutil
from pathlib import Path

import pytest

from lab import KINDS

ROUNDS = int(os.environ.get("WORKSPACE_ROUNDS", 12))
FIRST_SEED = int(os.environ.get("WORKSPACE_SEED", 1))
SEEDS = range(FIRST_SEED, FIRST_SEED + ROUNDS)
HIDDEN_NOTE = r"^zg: files written to hidden paths are not kept: (.*)\. See: .*\n"
# Relative to the home. The project's `lazy` is too large to be stored with a job.
PROJECT_TOPS = ["my project/code", "my project/lazy"]
OUTER_TOPS = ["data", "other", "/data/set", "/scratch/ann"]
# The worker mounts the laptop's /team.
SHARED_TOP = Path("/team/set")
PROGRAMS = Path(__file__).with_name("programs")


class Trees:
    """The directories `tops` of a machine. All paths are as programs on the machine see them."""

    def __init__(self, ann, tops):
        self.ann = ann
        self.tops = tops
        self.file = ann.machine.file

    def random_tree(self, chance, directory, depth=1):
        tree = {directory: None}
        for name in chance.sample(["a", "b", "c", "d", "e", "x.key"], chance.randrange(1, 5)):
            path = directory / name
            kind = chance.random()
            if kind < 0.35 and depth < 3:
                tree |= self.random_tree(chance, path, depth + 1)
            elif kind < 0.45:
                target = chance.choice(self.tops) / chance.choice("abc")
                tree[path] = chance.choice([target, Path(os.path.relpath(target, directory))])
            else:
                tree[path] = f"{chance.random()}\n" * chance.randrange(3)
        return tree

    def snapshot(self):
        """The text of each file, the target of each symlink, and `None` for each directory."""
        found = {}
        for top in self.tops:
            found[top] = None
            for file in self.file(top).rglob("*"):
                path = top / file.relative_to(self.file(top))
                if file.is_symlink():
                    found[path] = file.readlink()
                elif file.name != "ballast":
                    found[path] = file.read_text() if file.is_file() else None
        return found

    def restore(self, snapshot):
        self.remove(self.tops)
        for path, content in sorted(snapshot.items()):
            if content is None:
                self.file(path).mkdir()
            elif isinstance(content, Path):
                self.file(path).symlink_to(content)
            else:
                self.file(path).write_text(content)

        for top in self.tops:
            self.ann.give(self.file(top))
        self.ann.ok("truncate -s 300M lazy/ballast")

    def remove(self, paths):
        self.ann.ok(shlex.join(["rm", "-rf", *map(str, paths)]))


def is_in(path, directories):
    return any(path.is_relative_to(directory) for directory in directories)


def set_rules(ann, chance, before, outer_tops):
    """Returns the hidden paths."""
    ann.ok("rm -rf ~/.config/ziggurat/rules")
    entries = [
        path
        for path, content in before.items()
        if path.parent in before
        and not isinstance(content, Path)
        and is_in(path, [ann.directory, *outer_tops])
    ]
    rules = {top: "" for top in outer_tops if chance.random() < 0.9}
    rules |= {path: "" for path in entries if path.name == "x.key" and chance.random() < 0.8}
    for path in chance.sample(entries, min(2, len(entries))):
        rules[path] = chance.choice(["--hide", "--hide", "--ask", ""])

    hidden = [path for path, rule in rules.items() if rule == "--hide"]
    for path, rule in rules.items():
        if not is_in(path.parent, hidden):
            ann.ok(f"zg allow {rule} '{path}'")
    return hidden


def without(snapshot, hidden):
    return {path: content for path, content in snapshot.items() if not is_in(path, hidden)}


def symlink_in_results(ann, seed, path):
    """The target of a symlink, from a download to a new directory."""
    results = ann.home / f"results-{seed}"
    if not results.exists():
        ann.ok(f"zg get last '{results}'")

    if path.is_relative_to(ann.directory):
        return (results / path.relative_to(ann.directory)).readlink()
    return (results / ".zg/root" / path.relative_to("/")).readlink()


@pytest.fixture
def ann(start_cluster, kind):
    cluster = start_cluster(workers=0, **KINDS[kind])
    cluster.join(cluster.add_machine("worker1", shares={"/team": cluster.laptop}))
    return cluster.login("ann")


@pytest.mark.kinds("rootless", slow=["root"])
def test_a_finished_chunk_has_done_what_a_local_run_does(ann, kind):
    shutil.copy(PROGRAMS / "wander.py", ann.directory)

    trees = Trees(ann, [ann.home / top for top in [*PROJECT_TOPS, *OUTER_TOPS, SHARED_TOP]])
    outer_tops = [ann.home / top for top in OUTER_TOPS]
    # Root's worker runs chunks as another user, so nothing is shared with it.
    if kind == "root":
        outer_tops.append(SHARED_TOP)

    finished = 0
    for seed in SEEDS:
        chance = random.Random(seed)
        before = {}
        for top in trees.tops:
            before |= trees.random_tree(chance, top)
        trees.restore(before)
        hidden = set_rules(ann, chance, before, outer_tops)

        command = f"python3 wander.py {seed} code lazy ../data ~/other /data/set /scratch/ann"
        command += f" {SHARED_TOP}"
        remote = ann.run(f"zg -q run -- {command}")
        if remote.code != 0:
            refusal = r"was not (sent|listed), because you have not allowed it.*zg allow"
            assert re.search(refusal, remote.error), f"seed {seed}: {remote}"
            continue
        finished += 1

        trees.remove(hidden)
        download = ann.run("zg get last . --force")
        remote_files = trees.snapshot()

        trees.restore(without(before, hidden))
        local = ann.run(command)
        error = remote.error
        if note := re.search(HIDDEN_NOTE, error, re.M):
            named = [ann.directory / path for path in note[1].split(", ")]
            assert all(is_in(path, hidden) for path in named), f"seed {seed}: {remote}"
            error = error.replace(note[0], "")
        assert (remote.code, remote.output, error) == (local.code, local.output, local.error), seed

        # A symlink that `zg get .` refuses to create must still be among the results.
        local_files = without(trees.snapshot(), hidden)
        assert download.code == 0 or "left out" in download.error, f"seed {seed}: {download}"
        for path, content in local_files.items():
            if isinstance(content, Path) and remote_files.get(path) != content and download.code:
                remote_files[path] = symlink_in_results(ann, seed, path)
        assert remote_files == local_files, f"seed {seed}"

    assert finished >= ROUNDS // 3


@pytest.mark.kinds(ci=["rootless"], slow=["root"])
def test_an_array_has_left_what_local_runs_leave_wherever_it_writes(ann, kind):
    shutil.copy(PROGRAMS / "scatter.py", ann.directory)
    ann.ok("mkdir ~/data; zg allow ~/data")
    filled = ["code", "../data", "/tmp/old"]
    # Empty directories are the worker's, unless they are shared. Root's worker shares none.
    read_only = "/scratch|/team" if kind == "root" else "/scratch"
    places = [*filled, "/tmp/new", "/team/set", "/scratch/ann"]
    listing = f"grep -rs '' {' '.join(places)} | sort"

    def reset():
        ann.ok(f"rm -rf .zg {' '.join(places)}; mkdir {' '.join(filled)}")
        ann.ok(
            f"for top in {' '.join(filled)}; do echo old | tee $top/{{old{{1,2,3}},common}}; done"
        )

    codes = []
    for seed in range(FIRST_SEED, FIRST_SEED + 3 * ROUNDS):
        chance = random.Random(seed)
        chunks = chance.randrange(1, 4)
        chosen = " ".join(chance.sample(places, chance.randrange(1, 4)))
        command = f"python3 scatter.py {seed} $ZG_CHUNK {chosen}"

        reset()
        array = f"--array 1-{chunks} --jobs 1 --get . --merge --force"
        remote = ann.run(f"zg run {array} --shell '{command}'")
        remote_files = ann.ok(listing)
        codes.append(remote.code)
        if remote.code != 0:
            refusal = f"Read-only file system: '({read_only})|several chunks wrote"
            assert re.search(refusal, remote.error), f"seed {seed}: {remote}"
            continue

        reset()
        ann.ok(f"for ZG_CHUNK in $(seq {chunks}); do {command}; done")
        assert remote_files == ann.ok(listing), f"seed {seed}: {remote}"

    assert ROUNDS <= codes.count(0) < len(codes)
