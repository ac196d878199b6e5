"""Members share no files. Where a program has counted on that, its chunk must not succeed."""

import pytest

pytestmark = pytest.mark.kinds("rootless", slow=["root", "bare"])

# Runs its arguments in turns on members 0 and 1. Like a barrier, it uses a connection of its own.
TURNS = """#!/usr/bin/python3 -I
import os, socket, sys, time
from glob import glob
from pathlib import Path as P

rank = int(os.environ["ZG_NODE_RANK"])
head = os.environ["ZG_HEAD_ADDRESS"], int(os.environ["ZG_HEAD_PORT"])
if rank == 0:
    peer, _ = socket.create_server(head).accept()
else:
    while (peer := socket.socket()).connect_ex(head):
        time.sleep(0.05)

for turn, code in enumerate(sys.argv[1:]):
    if turn % 2 == rank:
        exec(code)
        peer.send(b".")
    else:
        peer.recv(1)
"""
READ = """'P("data/deep/file").read_text()'"""
OLD = "member 1 has opened the old 'data"

# Each is a script, and a part of its error.
WRONG = {
    "built": ("sed -i s/old/new/ tool; zg on 1 ./tool", "member 1 has opened the old 'tool'"),
    "result": ("zg on 1 'echo new > tool'; read line < tool", "member 0 has opened the old 'tool'"),
    "copied": ("cp -p tool data/deep/file; zg on 1 cat data/deep/file", OLD),
    "still open": ("exec 3>> data/deep/file; echo new >&3; zg on 1 cat data/deep/file", OLD),
    "removed": ("rm -r data; zg on 1 cat data/deep/file", OLD),
    "moved": ("mv data elsewhere; zg on 1 cat data/deep/file", OLD),
    "endless": (": > data/deep/file; zg on 1 'while sleep 1; do cat data/*/*; done'", OLD),
    "parts": ("seq 3 > part0; zg on 1 'seq 3 > part1'; cat part*", "not 'part1' of member 1"),
    "cleaned": (
        "seq 3 > part0; zg on 1 'seq 3 > part1'; cat part*; zg on 1 rm part1; rm part*",
        "not 'part1' of member 1",
    ),
    "link": ("ln -sfn tool latest; zg on 1 cat latest/file", "has opened the old 'latest'"),
    "directories": (
        'for r in 0 1; do zg on $r "mkdir -p o/r$r; seq 3 > o/r$r/sum"; done; cat o/*/sum',
        "not 'o/r1' of member 1",
    ),
    "outputs": (
        "echo > $ZG_OUTPUT_DIR/a.csv; zg on 1 'echo > $ZG_OUTPUT_DIR/b.csv'; cat $ZG_OUTPUT_DIR/*",
        "not '$ZG_OUTPUT_DIR/b.csv' of member 1",
    ),
}
# The same with the arguments of `TURNS`.
WRONG_TURNS = {
    "saved": (f"""'P("data/deep/file").write_text("new")' {READ}""", OLD),
    "replaced": (f"""'os.rename("tool", "data/deep/file")' {READ}""", OLD),
    "held open": (
        """pass 'f = open("tool")' 'P("tool").write_text("new")' 'f.read(); f.close()'""",
        "member 1 has opened the old 'tool'",
    ),
    "gathered by all": (
        """'P("a.csv").touch()' 'P("b.csv").touch()' """
        """'[open(f) for f in glob("*.csv")]' '[open(f) for f in glob("*.csv")]'""",
        "not 'b.csv' of member 1",
    ),
    "gathered": (
        """'P("a.csv").touch()' 'P("b.csv").touch()' '[open(f) for f in glob("*.csv")]'""",
        "not 'b.csv' of member 1",
    ),
    "gathered at once": (
        """'glob("*.csv")' 'os.mkdir("o"); P("o/b.csv").touch()' """
        """'os.mkdir("o"); P("o/a.csv").touch(); [open(f) for f in glob("o/*.csv")]'""",
        "not 'o/b.csv' of member 1",
    ),
}


@pytest.fixture
def ann(ann):
    ann.write({"data/deep/file": "old\n", "tool": "#!/bin/sh\necho old\n", "turns": TURNS})
    ann.ok("ln -s data/deep latest")
    return ann


def run(ann, script, options=""):
    ann.write({"job.sh": f"#!/bin/bash\n{script}\n"})
    return ann.run(f"zg run --nodes 2 {options} ./job.sh")


@pytest.mark.slow
@pytest.mark.parametrize("case", WRONG)
def test_a_script_that_misses_a_change_fails(ann, case):
    script, error = WRONG[case]
    ended = run(ann, script)
    assert ended.code != 0 and error in ended.error, ended


@pytest.mark.slow
@pytest.mark.parametrize("case", WRONG_TURNS)
def test_a_program_that_misses_a_change_after_a_barrier_fails(ann, case):
    turns, error = WRONG_TURNS[case]
    ended = run(ann, f"./turns {turns}", "--on-each")
    assert ended.code != 0 and error in ended.error, ended


@pytest.mark.slow
def test_an_old_copy_outside_the_project_counts_too(cluster, ann):
    ann.write({"../settings/file": "old\n"})
    script = "set -e; echo new > ../settings/file; zg on 1 cat ../settings/file"
    ended = run(ann, script, "--input ../settings")
    assert ended.code != 0, ended
    # In copy mode, the file has another path.
    if not cluster.missing_capabilities:
        assert f"has opened the old '{ann.home}/settings/file'" in ended.error


@pytest.mark.ci
def test_reading_before_a_change_and_changing_everywhere_are_right(ann):
    script = """
        chmod 700 tool; : <> tool; zg on 1 ./tool
        for rank in 0 1; do zg on $rank "sed -i s/old/new/ tool; echo $rank > own$rank"; done
        zg on 1 cat data/deep/file own1; echo > data/deep/file
        zg on 1 ./tool > data/deep/file; cat data/deep/file own0"""
    ended = run(ann, script)
    assert (ended.code, ended.output.split()) == (0, ["old", "old", "1", "new", "0"]), ended
    assert "Members share" not in ended.error


@pytest.mark.slow
def test_all_may_load_a_checkpoint_that_one_replaces_later(ann):
    save = """'time.sleep(2); P("data/deep/file").write_text("new")'"""
    ended = run(ann, f"./turns {READ} {READ} {save}", "--on-each")
    assert ended.code == 0 and "Members share" not in ended.error, ended


@pytest.mark.slow
def test_a_file_that_is_open_may_be_replaced_by_a_rename(ann):
    replace = """'time.sleep(2); os.rename("tool", "data/deep/file")'"""
    ended = run(
        ann, f"""./turns pass 'f = open("data/deep/file")' {replace} 'f.read()'""", "--on-each"
    )
    assert ended.code == 0, ended


@pytest.mark.slow
def test_a_common_file_that_is_removed_still_gets_a_warning(ann):
    ended = run(ann, "echo 1 >> all; zg on 1 'echo 2 >> all'; cat all; rm all")
    assert "member 0 has read its own 'all', without what member 1" in ended.error, ended


@pytest.mark.slow
def test_a_program_that_only_member_0_has_built_is_named(ann):
    ended = run(ann, "cp tool built; zg on 1 ./built")
    assert ended.code != 0 and "only member 0 has 'built'" in ended.error, ended


@pytest.mark.ci
def test_a_job_without_inputs_is_watched_too(ann):
    script, error = WRONG["parts"]
    ann.fails(f'zg run --nodes 2 --no-input sh -c "{script}"', error)


@pytest.mark.slow
def test_each_member_may_unpack_an_input(ann):
    ann.ok("seq 3 | gzip > z.gz")
    ended = run(ann, "gunzip z.gz; zg on 1 gunzip z.gz")
    assert ended.code == 0 and "Members share" not in ended.error, ended


@pytest.mark.slow
@pytest.mark.parametrize(
    "script",
    [
        "zg on 1 touch log; python3 -c 'import json'",
        "zg on 1 rm tool; ls",
    ],
)
def test_a_listing_that_may_be_harmless_gets_a_warning(ann, script):
    ended = run(ann, script)
    assert ended.code == 0 and "warning: member 0 has listed a directory" in ended.error, ended
