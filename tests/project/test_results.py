"""The table of results and the groups of failures, in the terminal and in Python."""

import csv
import json
import random

import pytest

from lab import make_venv, until

# Prints the line of the file `lines` that has the number of its chunk.
PRINT_LINE = "--shell 'echo before; sed -n ${ZG_CHUNK}p lines'"
FAILING = """#!/bin/sh
case $1/$2 in
    0.5/1) echo "no such file: /data/run$$/a.csv" >&2; exit 2 ;;
    1/*) echo "loss is NaN at step $((100 + $2))" >&2; exit 1 ;;
    0.1/[12]) echo "no such file: /data/run$$/b$2.csv" >&2; exit 2 ;;
    0.1/3) echo "out of luck" >&2; exit 1 ;;
esac
"""


def print_lines(ann, lines, options=""):
    ann.write({"lines": "".join(f"{line}\n" for line in lines)})
    ann.ok(f"zg submit --wait --array 1-{len(lines)} {options} {PRINT_LINE}")


def table(ann, options=""):
    return list(csv.DictReader(ann.ok(f"zg table last {options}").splitlines()))


@pytest.mark.slow
def test_all_rows_are_sorted_by_number_and_those_without_one_come_last(ann):
    numbers = random.Random(1)
    losses = [numbers.uniform(-1, 1) * 10 ** numbers.randint(-9, 9) for _ in range(1200)]
    odd = [json.dumps({"loss": float("nan")}), "no JSON", '{"other": 1}', '{"loss": null}']
    print_lines(ann, [*odd, *(json.dumps({"loss": loss}) for loss in losses)])

    for options, is_descending in [("", False), ("--descending", True)]:
        rows = table(ann, f"--sort loss {options}")
        assert [float(row["loss"]) for row in rows[:-4]] == sorted(losses, reverse=is_descending)
        assert sorted(row["chunk"] for row in rows[-4:]) == ["1", "2", "3", "4"]

    ann.fails("zg table last --sort los", "los", "loss")


@pytest.mark.ci
def test_a_running_chunk_has_its_latest_line_and_values_but_no_final_ones(ann):
    script = r"""[ $ZG_CHUNK = 1 ] && printf '\r1%%\r2%%' >&2 || echo '{"loss": 1}'; sleep 1000"""
    ann.write({"script": script})
    ann.ok("zg submit --array 1-2 -- sh script")

    until("both have a line", lambda: all(row["last_line"] for row in table(ann)))

    rows = table(ann)
    assert [row["last_line"] for row in rows] == ["2%", '{"loss": 1}']
    assert [(row["loss"], row["last.loss"]) for row in rows] == [("", ""), ("", "1")]


@pytest.mark.ci
def test_the_tail_of_a_log_is_the_same_while_its_chunk_runs_and_afterwards(ann, cluster):
    expected = ann.ok("seq 100000 | tail -n 20000")

    with cluster.workers[0].hold() as first, cluster.workers[1].hold() as second:
        ann.ok(f"zg submit --shell 'seq 100000; {first}; {second}; echo end'")
        until("it has written", lambda: ann.run("zg logs last --tail 1").output == "100000\n")
        ann.ok("zg logs last --tail 20000", expected)
        follower = ann.start("follower", "zg logs last --tail 2 --follow", "100000")

    assert follower.wait(60) == 0 and ann.log("follower") == "99999\n100000\nend\n"
    ann.ok("zg logs last --tail 20001", f"{expected}end\n")


@pytest.mark.kinds("rootless", slow=["bare", "root"])
def test_the_current_files_of_a_running_chunk_are_listed_and_fetched(ann):
    ann.write({"input": "unchanged\n"})
    ann.ok("zg submit --array 1-2 --shell 'cat input; echo one > log; echo up; sleep 1000'")
    until("it runs", lambda: "up" in ann.run("zg logs last.2").output)

    assert [line.split()[-1] for line in ann.ok("zg job ls last.2").splitlines()] == ["log"]

    ann.ok("zg job shell last.2 -- sh -c 'echo two >> log'")
    ann.ok("zg -q get last.2 now > /dev/null; cat now/*", "one\ntwo\n")

    ann.ok("zg job shell last.2 -- rm log")
    ann.fails("zg job ls last.2", "has no files")


def test_fields_keep_their_values_and_hide_no_other_column(ann):
    line = {"state": "good", "lr": 2, "id": 2**63 + 1, "text": 'a,"b" é', "deep": {"a": [1]}}
    ann.write({"line": json.dumps(line | {"long": "x" * 100_000}) + "\n"})
    ann.ok("zg submit --wait --param lr=1e-3 -- cat line")

    (row,) = table(ann)
    assert (row["state"], row["out.state"]) == ("finished", "good")
    assert (row["lr"], row["out.lr"]) == ("1e-3", "2")
    assert (row["id"], row["text"], len(row["long"])) == (str(line["id"]), line["text"], 100_000)
    assert json.loads(row["deep.a"]) == line["deep"]["a"]


@pytest.mark.ci
@pytest.mark.needs("script")
def test_a_terminal_gets_aligned_columns(ann):
    print_lines(ann, ['{"name": "a", "loss": 10}', '{"name": "longer", "loss": 9}'])

    shown = ann.ok("script -qec 'zg --color never table last --sort loss' /dev/null")
    head, first, second = shown.splitlines()
    assert "," not in shown
    assert head.lower().index("name") == first.index("longer") == second.index(" a ") + 1, shown


def test_python_gets_the_same_table(ann):
    ann.write({"lines": '{"loss": NaN}\n{"loss": 10}\n{"loss": 9.5}\nnone\n'})
    parameters = "--param n=1-4 --param lr=1e-3 --param sample=007"
    ann.ok(f"zg submit --wait {parameters} -- sed -n {{n}}p lines")
    ann.activate(make_venv(ann.home / "venv"))
    number = ann.json("job info last", "job")["number"]

    rows = f"ziggurat.Client().job({number}).table(sort='loss')"
    program = f"import ziggurat; print([(row['chunk'], row['loss']) for row in {rows}])"
    ann.ok(f'python -c "{program}"', "[(3, 9.5), (2, 10), (1, nan), (4, None)]\n")
    assert [row["chunk"] for row in ann.json("table last --sort loss", "rows")] == [3, 2, 1, 4]

    program = f"import ziggurat; print([{rows}[0][name] for name in ['n', 'lr', 'sample']])"
    ann.ok(f'python -c "{program}"', "[3, 0.001, '007']\n")


@pytest.mark.slow
def test_several_jobs_share_one_table(ann):
    ann.ok("zg submit --name adam --param lr=3,1 -- echo '{\"loss\": {lr}}'")
    ann.ok('zg submit --name sgd --param decay=5 --param lr=2 -- echo \'{"loss": 2, "k": 7}\'')
    ann.ok("zg wait adam sgd")
    adam, sgd = (ann.json(f"job info {name}", "job")["number"] for name in ["adam", "sgd"])

    lines = ["job,chunk,lr,decay,loss,k", f"{adam},2,1,,1,", f"{sgd},1,2,5,2,7", f"{adam},1,3,,3,"]
    for jobs in ["adam sgd", f"{adam}-{sgd}", "last adam.2 adam.1-2 sgd.1"]:
        ann.ok(f"zg table {jobs} --sort loss | cut -d, -f1-6", "\n".join(lines) + "\n")
    ann.ok("zg table adam.1 adam.2 | cut -d, -f1-2", "chunk,lr\n1,3\n2,1\n")


def test_the_commonest_error_comes_first_with_its_parameters(ann):
    ann.write({"train": FAILING})
    ann.fails("zg run --param lr=0.5,0.1,1 --param seed=1-8 -- ./train {lr} {seed}")

    groups = [line.strip() for line in ann.ok("zg explain last").splitlines() if " x `" in line]
    assert groups == [
        "8 x `loss is NaN at step N`, all with lr=1",
        "3 x `no such file: PATH`",
        "1 x `out of luck`",
    ]


@pytest.mark.slow
def test_a_sample_is_named_and_covers_the_whole_job(ann):
    script = "test $ZG_CHUNK -le 400 && echo early >&2 || echo late >&2; exit 1"
    ann.fails(f"zg submit --wait --array 1-1600 --no-input --shell '{script}'")

    text = ann.ok("zg explain last")
    assert "estimated from 1000 of the 1600" in text, text
    assert 0 < text.index("`late`") < text.index("`early`"), text


def test_a_line_that_is_only_how_far_a_chunk_got_is_no_result(ann):
    script = """#!/bin/bash
    printf '%0400000d\\r{"loss": %d, "pad": "%02000d"}\\n' 0 $ZG_CHUNK 0
    case $ZG_CHUNK in
        1) kill -SEGV $$ ;;
        2) printf 'RuntimeError: %s\\n' $(printf 'x%.0s' {1..3000}) >&2; exit 1 ;;
    esac
    """
    ann.write({"train": script})
    ann.fails("zg submit --wait --array 1-3 -- ./train")

    assert [row["loss"] for row in table(ann, "--sort loss")] == ["3", "", ""]
    text = ann.ok("zg explain last")
    assert "1 failed with signal 11" in text and "1 x `RuntimeError: xxx" in text, text
