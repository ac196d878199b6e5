"""Directories that the laptop and all workers have in common are detected, and used in place."""

import pytest

from lab import KINDS, Cluster, stop, until
from lab.runs import Runs

pytestmark = pytest.mark.kinds("rootless", ci=["bare"])


@pytest.fixture(scope="module")
def cluster(programs, kind):
    """Ann's worker shares her home and /data. No operator has given her a Unix user."""
    with Cluster(programs, workers=0, **KINDS[kind] | {"homes": "/home"}) as cluster:
        laptop = cluster.laptop
        cluster.join(cluster.add_machine("worker1", sees=[laptop], shares={"/data": laptop}))
        yield cluster


def test_shared_directories_are_used_in_place_and_the_project_is_a_snapshot(ann):
    ann.write({"../data/a": "1\n", "../bin/tool": "#!/bin/sh\necho tool\n", "state": "old\n"})
    ann.write({"work.sh": "cat ~/data/a /data/b | tee ~/data/out > /data/out; echo new > state\n"})
    ann.ok("echo 2 > /data/b")

    ann.ok("zg run -- sh work.sh")

    ann.ok("cat ~/data/out /data/out state", "1\n2\n1\n2\nold\n")
    ann.ok("zg job ls last | grep -o '[^ ]*$'", "state\n")
    ann.ok("PATH=~/bin:$PATH zg run -- tool", "tool\n")

    ann.ok("zg submit --hold --input /data/b -- cat state /data/b")
    places = [place["path"] for place in ann.json("job info last", "job")["sent"]]
    assert not any(place.startswith("/data") for place in places), places
    ann.ok("echo edited | tee state /data/b; zg job release last; zg wait last")
    ann.ok("zg logs last", "old\nedited\n")


def test_inputs_and_rows_in_a_shared_directory_are_found_by_relative_paths(ann):
    ann.write({"../data/a.csv": "1\n", "../data/b.csv": "2\n", "../c.csv": "3\n"})

    ann.ok("zg run --input ../data --shell 'cat ../data/*'", "1\n2\n")
    ann.ok("zg run -k --each-file '../data/*.csv' -- cat {file}", "1\n2\n")
    ann.ok("zg run --each-file '../*.csv' -- cat {file}", "3\n")
    ann.ok("zg run -k --each-file '../data/*.csv' --stdin '{file}' -- cat", "1\n2\n")

    ann.ok("zg run --get . --force --shell 'echo 4 > ../d.csv'; cat ../d.csv", "4\n")


@pytest.mark.ci
@pytest.mark.kinds("rootless", slow=["bare"])
@pytest.mark.parametrize("options", ["", pytest.param("--cwd .", marks=pytest.mark.slow)])
def test_a_resumed_job_notices_a_replaced_file_that_is_used_in_place(ann, options):
    ann.ok("mkdir /data/rows; echo 1 > /data/rows/a; echo 2 > /data/rows/b")
    line = f"zg run -k {options} --each-file '/data/rows/*' --shell 'cat {{file}}'"
    ann.ok(line, "1\n2\n")

    ann.ok("echo 3 > /data/rows/b")
    assert ann.notes(f"{line} --resume", "1 of 2", "/data/rows/b has changed") == "1\n3\n"
    assert ann.notes(f"{line} --resume", "2 of 2") == "1\n3\n"


@pytest.mark.slow
def test_a_moved_row_runs_again_if_its_standard_input_has_its_number(ann):
    line = "zg run -k --host-stdin '/data/in{#}' --shell cat --param"
    ann.ok(f"echo one > /data/in1; echo two > /data/in2; {line} s=a", "one\n")
    assert ann.notes(f"{line} s=b,a --resume", "0 of 2") == "one\ntwo\n"


@pytest.mark.slow
def test_a_resumed_job_is_refused_if_an_input_that_is_used_in_place_has_changed(ann):
    line = "zg run --param a=x --input /data/ref.txt -- cat /data/ref.txt"
    ann.ok(f"echo 1 > /data/ref.txt; {line}", "1\n")
    resume = line.replace("run", "run --resume")
    assert "warning" not in ann.succeeds(resume).error

    ann.fails(f"echo 22 > /data/ref.txt; {resume}", "changed since", "/data/ref.txt")


def test_a_job_from_the_shared_home_runs_in_place(ann, kind):
    ann.write({"../count.sh": "ls /scratch/ref | wc -l | tee count\n"})
    ann.ok("mkdir -p /scratch/ref; touch /scratch/ref/a")

    if kind == "bare":
        ann.ok("cd; zg run --shell 'echo 1 > count'")
    else:
        # What is not shared is still in the workspace.
        ann.ok("zg allow /scratch/ref")
        ann.ok("cd; zg run -- sh count.sh", "1\n")
        ann.ok("cd; zg run --get . --force --shell 'echo 2 > /scratch/ref/a'")
        ann.ok("cat /scratch/ref/a", "2\n")
    ann.ok("cat ~/count", "1\n")


@pytest.mark.kinds("rootless")
def test_a_cached_job_notices_changes_in_a_shared_directory(ann):
    ann.write({"read.sh": "cat linked/a ${R}put/a $1\n"})
    ann.ok("cd /data; mkdir linked input named; echo 0 | tee linked/a input/a named/a")
    ann.ok("ln -s /data/linked")
    inputs = "--input /data/input --input /data/named/a"
    run = f"R=/data/in zg run --cache {inputs} -- sh read.sh /data/named/a"
    ann.ok(run, "0\n0\n0\n")

    for name in ["linked", "input", "named"]:
        ann.ok(f"echo changed > /data/{name}/a")
        ann.ok(run, ann.ok("cat /data/{linked,input,named}/a"))

    # A reused result could not repeat a write.
    ann.fails("zg run --cache -- cp /data/linked/a /data/copy", "/data/copy", "--cache")
    ann.ok("test ! -e /data/copy")


@pytest.mark.slow
@pytest.mark.kinds("rootless")
def test_a_cached_program_may_write_its_own_caches_in_a_shared_home(ann):
    ann.write({"../lib/helper.py": "A = 1\n", "../.cache/other": ""})
    ann.write(
        {
            "work.py": (
                "import os, uuid, helper\n"
                "cache = os.path.expanduser('~/.cache/tool')\n"
                "os.makedirs(cache, exist_ok=True)\n"
                "open(f'{cache}/fonts', 'w').write('x')\n"
                "print(helper.A, uuid.uuid4(), sep='\\n')\n"
            )
        }
    )
    runs = Runs(ann)
    line = "PYTHONPATH=~/lib zg run --cache -- python3 work.py"

    assert runs.expect(1, line) == "1\n"
    assert runs.expect(0, line) == "1\n"
    ann.ok("test ! -e ~/.cache/tool -a ! -e ~/lib/__pycache__")

    ann.write({"../lib/helper.py": "A = 2\n"})
    assert runs.compare(1, line) == "2\n"


@pytest.mark.slow
@pytest.mark.kinds("bare")
def test_a_cached_copy_names_the_shared_environment_that_it_does_not_compare(ann):
    ann.ok("python3 -m venv --without-pip ~/venv")
    ann.profile = ". ~/venv/bin/activate; "
    command = "python -c 'import tool; print(tool.A)'"
    install = "cd ~/venv/lib/*/site-packages; echo 'A = {}' > tool.py"

    ann.ok(install.format(1))
    ann.notes(f"zg run --cache -- {command}", f"add --input {ann.home}/venv")

    # Python would keep the bytecode of a file that has the same size within the same second.
    for version in [22, 333]:
        ann.ok(install.format(version))
        ended = ann.succeeds(f"zg run --cache --input ~/venv -- {command}")
        assert ended.output == f"{version}\n" and "does not notice" not in ended.error, ended


def test_cwd_runs_in_place_with_the_users_variables_and_home(ann, kind):
    ann.profile = "export LR=0.5; "
    command = "sh -c 'pwd; echo $HOME $LR; echo 1 >> log'"

    ann.ok(f"zg run --cwd . -- {command}", ann.ok(command))
    ann.ok("cat log", "1\n1\n")

    # In a copy, a program that depends on its path needs this option.
    notes = ann.succeeds("zg run -- true").error.splitlines()
    assert sum("--cwd ." in note for note in notes) == (1 if kind == "bare" else 0), notes


@pytest.mark.kinds("rootless")
def test_hidden_files_are_masked_and_the_users_rules_win(ann):
    ann.write({"../.ssh/id": "SECRET", "../.netrc": "SECRET", "../diary/a": "SECRET"})
    ann.write({".zgignore": "notes\n", "notes": "SECRET", "../data/a": "1\n"})
    ann.write({"read.sh": "cat ~/.ssh/id ~/.netrc ~/diary/a notes ~/data/a; true\n"})
    ann.write({"keys.sh": "find ~/.config/ziggurat -type f; true\n"})
    ann.ok("zg allow --hide ~/diary")

    ann.ok("zg run -- sh read.sh", "1\n")
    ann.ok("zg run -- sh keys.sh", "")
    ann.ok("touch ~/.ssh/config; zg allow ~/.ssh/config")
    ann.ok("zg run -- sh read.sh", "1\n")

    ann.ok("echo 2 > /data/b; zg allow --ask /data")
    ann.write({"ask.sh": "cat /data/b\n"})
    ann.fails("zg run -- sh ask.sh", "zg allow")

    # The rule needs no operator on her own worker, and does not imply `--cwd`.
    ann.ok("zg allow --shared ~")
    ann.ok("zg run --shell 'sh read.sh; touch new ~/new'", "1\n")
    ann.ok("test -e ~/new -a ! -e new")


@pytest.mark.ci
def test_a_late_worker_without_a_shared_directory_does_not_get_the_job(start_cluster):
    cluster = start_cluster(workers=0, rootless=True)
    sharing = cluster.add_machine("sharing", shares={"/data": cluster.laptop})
    process = cluster.join(sharing)
    ann = cluster.login("ann")
    ann.ok("echo 1 > /data/a")
    ann.write({"read.sh": "hostname; cat /data/a\n"})
    ann.ok("zg submit --hold -- sh read.sh")

    # An equal name is no evidence.
    late = cluster.add_machine("late")
    late.root.ok("echo other > /data/a")
    cluster.join(late)
    stop(process)
    ann.ok("zg job release last")
    until("it names the difference", lambda: "/data" in ann.ok("zg explain last"), 30)

    cluster.start_worker(sharing)
    ann.ok("zg wait last")
    ann.ok("zg logs last", "sharing\n1\n")

    # Not all workers share the directory now, so it belongs to the workspace.
    ann.ok("zg allow /data")
    ann.ok("zg run --node late -- sh read.sh", "late\n1\n")


@pytest.mark.ci
def test_nothing_is_detected_where_chunks_run_as_another_user(start_cluster):
    cluster = start_cluster(workers=0)
    cluster.join(cluster.add_machine("worker1", shares={"/data": cluster.laptop}))
    ann = cluster.login("ann")
    ann.ok("touch /data/a")

    ann.ok("zg run --shell 'echo 1 > /data/new'; test ! -e /data/new")
    assert "data/new" in ann.ok("zg job ls last")


@pytest.mark.slow
def test_a_shell_writes_the_project_and_the_shared_directories(ann):
    ann.ok("zg shell -- sh -c 'echo 1 > here; echo 2 > /data/there'")
    ann.ok("cat here /data/there", "1\n2\n")
