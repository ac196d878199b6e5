"""The guarantee of workspaces: with exit code 0, output and files always equal a local run.

Trees, rules and programs are random. Hidden files are removed for the local run.
"""

import os
import random
import shutil
from pathlib import Path

import pytest

ROUNDS = int(os.environ.get("WORKSPACE_ROUNDS", 12))
# Relative to the home. The project's `lazy` is too large to be stored with a job.
TOPS = ["my project/code", "my project/lazy", "data", "other"]
PROGRAM = Path(__file__).with_name("programs") / "wander.py"


def make_tree(chance, directory, depth, tops):
    directory.mkdir()
    for name in chance.sample(["a", "b", "c", "d", "e", "x.key"], chance.randrange(1, 5)):
        path = directory / name
        kind = chance.random()
        if kind < 0.35 and depth < 3:
            make_tree(chance, path, depth + 1, tops)
        elif kind < 0.45:
            target = chance.choice(tops) / chance.choice("abc")
            path.symlink_to(chance.choice([target, os.path.relpath(target, directory)]))
        else:
            path.write_text(f"{chance.random()}\n" * chance.randrange(3))


def snapshot(tops):
    """The text of each file, the target of each symlink, and `None` for each directory."""
    found = {}
    for path in (path for top in tops for path in top.rglob("*") if path.name != "ballast"):
        if path.is_symlink():
            found[path] = path.readlink()
        else:
            found[path] = path.read_text() if path.is_file() else None
    return found


def remove(path):
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def set_rules(ann, chance, tops):
    """Returns the hidden paths."""
    ann.ok("rm -rf ~/.config/ziggurat/rules")
    entries = [path for path in snapshot(tops) if not path.is_symlink()]
    rules = {top: "" for top in tops[2:] if chance.random() < 0.85}
    rules |= {path: "" for path in entries if path.name == "x.key" and chance.random() < 0.8}
    for path in chance.sample(entries, min(2, len(entries))):
        rules[path] = chance.choice(["--hide", "--hide", "--ask", ""])

    hidden = [path for path, rule in rules.items() if rule == "--hide"]
    for path, rule in rules.items():
        if not any(above in hidden for above in path.parents):
            ann.ok(f"zg allow {rule} '{path}'")
    return hidden


def apply_results(ann, files):
    """Changes a snapshot by the results of the last job."""
    got = ann.home / "got"
    results = ann.json("get last ~/got", "results")
    for deleted in map(Path, results.get("deleted", [])):
        for path in [path for path in files if path == deleted or deleted in path.parents]:
            del files[path]

    for path, content in snapshot([got]).items():
        inner = path.relative_to(got)
        is_outside = inner.parts[0] == ".zg"
        files[Path("/", *inner.parts[2:]) if is_outside else ann.directory / inner] = content
    remove(got)
    return files


@pytest.mark.kinds("rootless", slow=["root"])
def test_a_finished_chunk_has_done_what_a_local_run_does(ann):
    tops = [ann.home / top for top in TOPS]
    shutil.copy(PROGRAM, ann.directory)
    first_seed = int(os.environ.get("WORKSPACE_SEED", 1))

    finished = 0
    for seed in range(first_seed, first_seed + ROUNDS):
        chance = random.Random(seed)
        for top in tops:
            remove(top)
            make_tree(chance, top, 1, tops)
        ann.give(ann.home)
        ann.ok("truncate -s 300M lazy/ballast")
        hidden = set_rules(ann, chance, tops)

        command = f"python3 wander.py {seed} code lazy ../data ~/other"
        remote = ann.run(f"zg -q run -- {command}")
        if remote.code != 0:
            assert "was not sent" in remote.error, f"seed {seed}: {remote}"
            continue
        finished += 1

        for path in hidden:
            if os.path.lexists(path):
                remove(path)
        remote_files = apply_results(ann, snapshot(tops))
        assert remote == ann.run(command), f"seed {seed}"

        inside = {
            path: content
            for path, content in remote_files.items()
            if any(top in path.parents for top in tops)
        }
        assert inside == snapshot(tops), f"seed {seed}"

    assert finished >= ROUNDS // 3
