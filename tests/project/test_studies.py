"""A job and the jobs that it has resumed are one study."""

import csv
import io
import json

import pytest

from lab import until


def table(ann, words):
    return list(csv.DictReader(io.StringIO(ann.ok(f"zg table {words}"))))


def cells(ann, words, *columns):
    return [" ".join(row[column] for column in columns) for row in table(ann, words)]


def number(ann, word="last"):
    return ann.json(f"job info {word}", "job")["number"]


@pytest.mark.ci
def test_rows_that_are_left_out_stay_in_the_study(ann):
    ann.write({"f.sh": 'echo $1 > o; date +%N >&2; echo "{\\"y\\": $(($1 * ${2:-1}))}"; echo done'})
    run = "zg run --resume --name s"
    ann.notes(f"{run} --param x=1,2 -- sh f.sh {{x}}", "nothing to keep")
    stamp = ann.ok("zg logs s/x=1 --stderr")

    ann.ok(f"{run} --param x=2,3 --get latest -- sh f.sh {{x}}")
    assert cells(ann, "s", "x", "y", "left_out") == ["1 1 true", "2 2 false", "3 3 false"]
    assert cells(ann, "last", "x") == ["2", "3"]
    ann.ok("ls latest", "x=2\nx=3\n")
    ann.ok("zg get s all > /dev/null; cat all/*/o", "1\n2\n3\n")
    ann.ok("zg get s/x=1/o one > /dev/null; find one -type f", "one/x=1/o\n")
    ann.fails("zg logs s/x=4", "no row matches s/x=4")

    grown = "--param x=1-3 --param k=1,2 -- sh f.sh {x} {k}"
    ann.fails(f"{run} {grown}", "--old-value k=VALUE")
    plan = "s: 3 of 6 chunks would run: 3 new (first: row x=1 k=2)\n"
    ann.ok(f"{run} --dry-run --old-value k=1 {grown}", plan)
    ann.notes(f"{run} --old-value k=1 {grown}", "3 of 6")
    ann.ok("zg logs s/k=1/x=1 --stderr", stamp)

    groups = cells(ann, "s --group-by k --sort y --descending", "k", "count", "y.mean", "y.std")
    assert groups == ["2 3 4.0 2.0", "1 3 2.0 1.0"]


@pytest.mark.ci
def test_a_kept_row_has_its_code_after_its_job_is_removed(ann):
    ann.write({"f.sh": "echo old $1"})
    ann.ok(
        "zg run --name s --param x=1 -- sh f.sh {x} 2>&1 | tee first.log; zg table s > table.csv"
    )
    first = number(ann)

    ann.write({"f.sh": "echo new $1"})
    line = "zg run -k --resume --name s --param x=1,2 --shell 'sh f.sh {x}'"
    ann.fails(line, f"changed since job {first}: the command, f.sh. ", "--keep-results")
    ann.ok(f"{line} --keep-results", "old 1\nnew 2\n")
    second = number(ann)

    ann.ok(f"zg job remove {first}; {line} > /dev/null; zg job remove {second}")
    assert cells(ann, "s", "x", "computed_by") == [f"1 {first}", f"2 {second}"]
    ann.ok("zg get s/x=1 --inputs ../one > /dev/null; cat ../one/f.sh", "echo old $1")
    ann.ok("zg get s --inputs ../all > /dev/null; ls ../all", f"job-{first}\njob-{second}\n")


@pytest.mark.slow
@pytest.mark.parametrize(("key", "output"), [("k", "old 1"), ("a", "new 1")])
def test_one_key_decides_about_a_changed_script(ann, key, output):
    ann.write({"f.sh": "echo old $1"})
    ann.ok("zg run --name s --param x=1,2 -- sh f.sh {x}")

    ann.write({"f.sh": "echo new $1"})
    code, screen = ann.reply("zg run --resume --param x=1 -- sh f.sh {x}", "a: all]", key)
    assert code == 0 and "f.sh" in screen and output in screen, screen
    assert cells(ann, "s", "last_line") == (["old 2", "old 1"] if key == "k" else ["new 1"])


@pytest.mark.ci
def test_rows_are_added_to_a_running_sweep_and_canceled_by_their_values(ann):
    ann.write({"f.sh": 'echo "{\\"val\\": {\\"loss\\": $1}}"; echo working >&2; sleep $1'})
    line = "zg submit --resume --name s --cpus 0.1 --shell 'sh f.sh {x}' --param"
    ann.ok(f"{line} x=600,500,0")
    first = number(ann)

    def last_values():
        return cells(ann, "s --sort val.loss", "x", "state", "val.loss", "last.val.loss")

    running = ["0 finished 0 ", "500 running  500", "600 running  600"]
    until("the rows run", lambda: last_values() == running)
    ann.notes(f"{line} x=0,1,500", "1 of 3", "the running job computes 1 more")
    running.insert(1, "1 finished 1 ")
    until("the new row has finished", lambda: last_values() == running)

    ann.ok("zg cancel s/x=500")
    until("the row keeps its values", lambda: "500 canceled  500" in last_values())
    assert cells(ann, f"{first}", "state")[0] == "running"
    ann.ok(f"zg cancel s; zg wait {first} --ignore-failures")
    until("the canceled rows have their values", lambda: "600 canceled  600" in last_values())
    assert table(ann, "s/x=600")[0]["seconds"]


@pytest.mark.ci
def test_a_resumed_pipeline_waits_for_the_running_one(ann):
    stages = """
        [[job]]
        name = "one"
        each_line = "rows"
        shell = "cp data/{line} o && echo log >&2"
        [[job]]
        name = "two"
        input = ["job:one.{#}/o"]
        shell = "echo $(cat o) {zg.job}"
    """
    ann.write({"p.toml": stages, "rows": "a\nb\n", "data/a": "A"})
    ann.ok("zg submit --hold --file p.toml")
    first = number(ann, "p")

    ann.write({"rows": "c\na\n", "data/c": "C"})
    plan = "1 of 2 chunks would run: 1 new (row line=c); the running job computes 1 more\n"
    ann.ok("zg run --file p.toml --resume --dry-run", f"one: {plan}two: {plan}")
    ann.ok("zg submit --file p.toml --resume")
    second = number(ann, "p")
    ann.ok(f"zg job release {first}; zg wait {second}")
    ann.run(f"zg wait {first}")

    expected = f"c: C {second + 2}\na: A {first + 2}\n"
    ann.ok(f"zg logs {second}/two --label", expected)
    assert cells(ann, "p/line=b", "stage", "state") == ["one failed", "two aborted"]

    ended = ann.succeeds("zg run --file p.toml --resume")
    assert [line.count("2 of 2") for line in ended.error.splitlines()] == [1, 1], ended


@pytest.mark.ci
def test_a_row_that_is_left_out_leaves_every_stage_when_its_file_changes(ann):
    stages = '[[job]]\nname = "one"\neach_row = "s.csv"\nshell = "cp data/{site} o"\n'
    stages += '[[job]]\nname = "two"\ninput = ["job:one.{#}/o"]\nshell = "cat o"\n'
    ann.write({"p.toml": stages, "s.csv": "site\na\nb\n", "data/a": "1", "data/b": "2"})
    line = "zg run --file p.toml --resume"
    ann.ok(line)

    ann.write({"s.csv": "site\nc\n", "data/a": "100", "data/c": "3"})
    for _ in range(2):
        ann.ok(line)
        assert cells(ann, "p/two", "site", "last_line") == ["b 2", "c 3"]

    ann.write({"s.csv": "site\na\n"})
    ann.ok(line, "100")


@pytest.mark.slow
def test_a_row_that_fails_in_the_running_job_runs_in_the_new_one(ann):
    line = "zg submit --resume --param x=1,2 --shell 'test {x} = 1 -o {zg.job} != $FIRST'"
    ann.ok("zg run -- true")
    first = number(ann) + 1
    ann.ok(f"export FIRST={first}; {line} --hold; {line}; zg job release {first}; zg wait last")

    assert cells(ann, f"{first}", "state") == ["finished", "failed"]


@pytest.mark.slow
def test_the_recorded_reads_decide_for_cached_rows(ann):
    ann.write({"a.sh": "echo a", "b.sh": "echo b", "f.sh": "date +%N >&2; sh $1.sh"})
    line = "zg run -k --cache --resume --param x=a,b -- sh f.sh {x}"
    ann.ok(line, "a\nb\n")

    ann.write({"b.sh": "echo c"})
    assert ann.notes(line, "1 of 2 chunks reused") == "a\nc\n"


@pytest.mark.slow
def test_a_rebuilt_program_is_a_change_but_a_cache_is_not(ann):
    tag = "Signature: 8a477f597d28d172789f06886806bc55"
    ann.write(
        {"target/CACHEDIR.TAG": tag, "target/tool": "#!/bin/sh\necho 1\n", "f": "target/tool"}
    )
    line = "zg run --resume --param x=1 -- sh f"
    ann.ok(f"chmod +x target/tool; {line}", "1\n")

    ann.notes(f"touch target/lock; {line}", "1 of 1")
    rows = "zg run --resume --each-file 'target/*.txt' -- cat {file}"
    ann.ok(f"echo 1 > target/a.txt; {rows}; echo 2 > target/a.txt; {rows}", "1\n2\n")
    ann.fails(f"echo 'echo 2' >> target/tool; {line}", ": target/tool. ")


@pytest.mark.slow
def test_a_file_that_all_rows_name_belongs_to_no_row(ann):
    ann.write({"data/a": "1\n", "data/b": "2\n"})
    line = "zg run --resume --param x=a,b -- cat data/{x} data/a"
    ann.ok(line)

    ann.fails(f"echo 3 > data/a; {line}", ": data/a. ")


@pytest.mark.slow
def test_the_json_of_a_dry_run_has_the_changes(ann):
    ann.write({"f.sh": "true"})
    ann.ok("zg run --param x=1 -- sh f.sh; echo >> f.sh")

    printed = ann.ok("zg --json run --resume --dry-run --param x=1,2 -- sh f.sh")
    (plan,) = json.loads(printed)["jobs"]
    assert (plan["run"], plan["kept"], plan["changes"]) == (1, 1, ["f.sh"])


@pytest.mark.slow
@pytest.mark.own_cluster
@pytest.mark.parametrize("path", ["../data/large", "large", "rows/1"])
def test_large_files_are_compared_after_storage_has_deleted_them(ann, path):
    ann.write({"f.sh": "cat ../data/large large $1 | cksum", "../data/small": ""})
    ann.ok("mkdir rows; seq 400000 | tee ../data/large large > rows/1; zg allow ../data")
    line = "zg run --resume --param x=1 -- sh f.sh rows/{x}"
    before = ann.ok(line)
    ann.notes(line, "1 of 1")

    ann.ok(f"sed -i 1s/1/2/ {path}")
    for _ in ["layers", "their parts"]:
        ann.run("for id in $(zg file list --all -q); do zg file remove $id; done")
    assert "no longer stored" in ann.succeeds("zg get last --inputs ../old").error

    if path == "rows/1":
        assert ann.notes(line, "rows/1 has changed") != before
    else:
        ann.fails(line, f"{path.removeprefix('..')}. ")
