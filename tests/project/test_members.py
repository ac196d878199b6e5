"""All members use the files of member 0. `crates/live/tests` has the tests of the mount itself."""

import pytest

from lab import until

pytestmark = pytest.mark.kinds("rootless", slow=["root"])

# Each script prints the same on one machine. `on RANK COMMAND` runs a command on a member.
SCRIPTS = {
    "built": "sed -i s/old/new/ tool; cp tool built; on 1 ./tool; on 1 ./built",
    "result": "on 1 'echo new > tool'; cat tool",
    "copied": "on 1 cat data/deep/file; cp -p tool data/deep/file; on 1 cat data/deep/file",
    "still open": "exec 3>> data/deep/file; echo new >&3; on 1 cat data/deep/file",
    "moved": "on 1 ls data/deep; mv data elsewhere; on 1 'ls; cat elsewhere/deep/file'",
    "parts": "seq 3 > part0; on 1 'seq 3 > part1'; cat part*; on 1 rm part0; ls",
    "link": "on 1 ls latest/; ln -sfn . latest; on 1 cat latest/tool",
    "appends": "for r in 0 1; do on $r 'for n in $(seq 99); do echo >> l; done' & done; wait; wc l",
    "outside": "echo new > ../notes; on 1 cat ../notes",
}


@pytest.fixture
def ann(ann):
    ann.write({"data/deep/file": "old\n", "tool": "#!/bin/sh\necho old\n"})
    ann.ok("ln -s data/deep latest")
    return ann


def run(ann, script, options=""):
    ann.write({"job.sh": f"#!/bin/bash\nset -e\n{script}\n"})
    return ann.run(f"zg run --nodes 2 {options} ./job.sh")


@pytest.mark.slow
@pytest.mark.parametrize("case", SCRIPTS)
def test_a_script_has_the_output_of_one_machine(ann, case):
    ended = run(ann, f'on() {{ zg on "$@"; }}; {SCRIPTS[case]}')
    local = ann.ok(f'set -e; on() {{ shift; sh -c "$*"; }}; {SCRIPTS[case]}')
    assert (ended.code, ended.output) == (0, local), ended


@pytest.mark.ci
def test_inputs_are_read_only_and_scratch_space_is_local(ann):
    script = """
        zg on 1 cat data/deep/file; zg on 1 touch data/new || touch data/new || echo read-only
        mkdir -p ~/.cache __pycache__; touch /tmp/own ~/.cache/own __pycache__/own
        zg on 1 'ls /tmp/own ~/.cache/own __pycache__/own || echo private'"""
    ended = run(ann, script, "--input data")
    assert ended.output.split() == ["old", "read-only", "private"], ended


@pytest.mark.ci
def test_a_job_without_inputs_shares_its_outputs(ann):
    script = "zg on 1 'echo 1 > a; echo 2 > $ZG_OUTPUT_DIR/b'; cat a $ZG_OUTPUT_DIR/b"
    ann.ok(f"zg run --nodes 2 --no-input --shell \"$(cat <<'END'\n{script}\nEND\n)\"", "1\n2\n")


@pytest.mark.slow
def test_all_members_save_their_state_when_they_are_stopped(ann):
    script = """
        [ $ZG_ATTEMPT = 1 ] || exec cat state$ZG_NODE_RANK
        trap 'sleep 1; echo saved > state$ZG_NODE_RANK; exit 1' TERM
        echo ready >&2; sleep 1000 & wait"""
    ann.write({"job.sh": f"#!/bin/bash\n{script}\n"})
    job = ann.ok("zg -q submit --nodes 2 --on-each --checkpoint ./job.sh").strip()
    until("it is ready", lambda: ann.run(f"zg logs --stderr {job} 2>&1").output.count("ready") == 2)
    ann.ok(f"zg job requeue {job} && zg wait {job}")
    ann.ok(f"zg logs {job}", "saved\nsaved\n")


# At any moment, `a` is at most one line ahead of `b`.
COUNTER = """
    for n in $(seq 1000000); do echo $n >> a; echo $n >> b; [ $n != 100 ] || echo ready; done"""


@pytest.mark.ci
@pytest.mark.parametrize("lost", [pytest.param(0, marks=pytest.mark.slow), 1])
def test_a_checkpoint_shows_one_moment_although_a_member_is_killed_during_writes(
    start_cluster, lost
):
    cluster = start_cluster(workers=0)
    workers = [cluster.join(cluster.add_machine(f"worker{it}"), "--cpus 1") for it in (1, 2)]
    ann = cluster.login("ann")
    script = f"[ $ZG_ATTEMPT = 1 ] || exec echo $(wc -l < a) $(wc -l < b)\nzg on 1 '{COUNTER}'"
    ann.write({"job.sh": script})
    job = ann.ok("zg -q submit --nodes 2 --checkpoint=1s bash job.sh").strip()
    until("it is saved", lambda: "b" in ann.run(f"zg job ls {job}.0 --attempt 1").output.split())

    workers[lost].kill()
    cluster.join(cluster.add_machine("worker3"), "--cpus 1")
    ann.ok(f"zg wait {job}")
    a, b = map(int, ann.ok(f"zg logs {job}").splitlines()[-1].split())
    assert b > 0 and a - b in (0, 1)
