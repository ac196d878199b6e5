"""The identity of rows: in result directories, in `$ZG_CHUNK`, and between stages."""

import pytest


def sheet(rows):
    return "sample,note\n" + "".join(f"{sample},{note}\n" for sample, note in rows)


# The rows of the larger sheet are stored, and those of the smaller one are in the log.
@pytest.mark.slow
@pytest.mark.parametrize("count", [3, 300])
def test_a_corrected_cell_replaces_the_result_of_its_sample(ann, count):
    rows = [(f"s{number}", "x" * 60) for number in range(count)]
    line = "zg run --each-row s.csv --get out --shell 'echo $ZG_CHUNK > id; echo {note} > note'"

    ann.write({"s.csv": sheet(rows)})
    ann.ok(line)
    ids = ann.ok("cat out/sample=s*/id")
    assert len(set(ids.split())) == count

    rows[1] = ("s1", "corrected")
    ann.write({"s.csv": sheet([("a", "new"), *reversed(rows)])})
    ann.ok(line)
    assert ann.ok("ls out | wc -l") == f"{count + 1}\n"
    assert ann.ok("cat out/sample=s1/note") == "corrected\n"
    assert ann.ok("cat out/sample=s*/id") == ids


@pytest.mark.slow
@pytest.mark.parametrize("options", ["", "--no-input"])
@pytest.mark.parametrize("count", [3, 300])
def test_equal_rows_have_ids_of_their_own(ann, count, options):
    ann.write({"s.csv": sheet([("s", "x" * 60)] * count)})
    script = "echo $ZG_CHUNK${ZG_CHUNK_COUNT+-count}"
    ids = ann.ok(f"zg run {options} --each-row s.csv --shell '{script}'").split()
    assert len(set(ids)) == count and all(it.endswith("_row") for it in ids)


@pytest.mark.ci
@pytest.mark.parametrize("options", ["", "--cache"])
def test_a_stage_inherits_the_rows_that_it_follows_and_refuses_others(ann, options):
    ann.ok(f"zg submit {options} --name one --param s=a,b --shell 'echo {{s}} > o'")
    stage = f"zg run {options} --keep-order --input 'job:one.{{#}}/o' --shell 'echo {{s}} $(cat o)'"
    assert ann.ok(stage) == "a a\nb b\n"

    ann.write({"s.csv": "x,s\n1,a\n2,b\n"})
    assert ann.ok(f"{stage} --each-row s.csv") == "a a\nb b\n"
    ann.fails(f"{stage} --param s=b,a", "its row 1 is s=b instead of s=a")
    ann.fails("zg run --after each:one --param t=a,b -- true", "t=a instead of s=a")


@pytest.mark.slow
def test_a_stage_inherits_the_array_that_it_follows(ann):
    ann.ok("zg submit --name one --array 3-5 --shell 'echo {#} > o'")
    assert ann.ok("zg run --keep-order --input 'job:one.{#}/o' -- cat o") == "3\n4\n5\n"


@pytest.mark.slow
def test_a_stage_can_follow_some_chunks_of_a_job_that_has_not_ended(ann):
    ann.ok("zg submit --hold --name one --param s=a,b,c --shell 'echo {s} > o'")
    ann.ok("zg submit --name two --array 2 --input 'job:one.{#}/o' -- cat o")
    assert ann.ok("zg job release one >/dev/null; zg wait two >/dev/null; zg logs two") == "b\n"


@pytest.mark.ci
@pytest.mark.parametrize("count", [3, pytest.param(400, marks=pytest.mark.slow)])
def test_a_resumed_row_runs_again_if_a_file_in_one_of_its_cells_was_replaced(ann, count):
    samples = [f"sample-with-a-long-name-{number}" for number in range(count)]
    rows = "".join(f"{it},in/{it},{it}.out\n" for it in samples)
    ann.write({"s.csv": "sample,from,to\n" + rows, **{f"in/{it}": "old" for it in samples}})
    line = "zg run --each-row s.csv --get . --merge -- cp {from} {to}"
    ann.ok(line)

    ann.write({f"in/{samples[1]}": "new"})
    ann.notes(line.replace("run", "run --resume"), f"{count - 1} of {count} chunks")
    assert ann.ok(f"cat {samples[1]}.out") == "new"


@pytest.mark.ci
def test_a_resumed_row_runs_again_if_a_directory_in_one_of_its_cells_has_changed(ann):
    ann.write({"s.csv": "s,dir,here,tmp\na,d/a,.,/tmp\nb,d/b,..,/usr\n"})
    ann.write({"d/a/x": "1\n", "d/b/x": "2\n"})
    line = "zg run -k --each-row s.csv --shell 'cat {dir}/x'"
    ann.ok(line, "1\n2\n")

    ann.write({"d/a/x": "3\n"})
    ended = ann.succeeds(f"{line} --resume")
    assert ended.output == "3\n2\n"
    assert "1 of 2" in ended.error and "warning" not in ended.error, ended


@pytest.mark.slow
def test_a_large_directory_in_a_cell_is_compared_by_what_the_row_has_seen(ann):
    ann.ok("mkdir big; cd big; seq 10000 | xargs touch; echo 1 > x")
    line = "zg run -k --resume --param s=a,b --param dir=big --shell 'cat {dir}/x'"
    ann.ok(line, "1\n1\n")

    ann.notes(line, "2 of 2")
    ann.ok(f"echo 2 > big/x; {line}", "2\n2\n")
    ann.ok(f"echo 3 > big/x; {line} --input '{{dir}}'", "3\n3\n")


@pytest.mark.slow
def test_a_slurm_job_ignores_the_rows_of_the_job_that_it_follows(ann):
    ann.ok("zg submit --hold --name one --param s=a,b -- true; zg slurm bin")
    number = ann.json("job info one", "job")["number"]
    sbatch = f"bin/sbatch --hold --dependency aftercorr:{number} --wrap true"

    ann.fails(sbatch, "needs the same array")
    ann.ok(f"{sbatch} --array 1-2")
    assert "s" not in ann.ok("zg table last").splitlines()[0].split(",")


@pytest.mark.slow
@pytest.mark.parametrize("count", [2, 300])
def test_a_dry_run_uses_the_inherited_table(ann, count):
    ann.write({"s.csv": sheet((f"s{number}", "x" * 60) for number in range(count))})
    ann.ok("zg submit --hold --name one --each-row s.csv -- true")

    printed = ann.ok("zg run --dry-run --input 'job:one.{#}/o' -- echo {sample}")
    assert printed.splitlines() == [f"echo s{number}" for number in range(count)]


@pytest.mark.slow
def test_a_change_since_an_older_job_is_not_attributed_to_the_newest(ann):
    line = "zg run --cache --each-row s.csv -- sh w.sh {note}"
    for note, script in [("x", "echo 1"), ("y", "echo 2"), ("x", "echo 2")]:
        ann.write({"s.csv": sheet([("a", note)]), "w.sh": script})
        ann.ok(line)

    assert "1 ran because w.sh changed\n" in ann.ok("zg job explain last")


@pytest.mark.slow
def test_a_resumed_reader_of_one_row_depends_only_on_that_row(ann):
    def run(rows, options="--resume"):
        stages = '[[job]]\nname = "A"\neach_row = "s.csv"\nshell = "echo {note} > o"\n'
        stages += '[[job]]\nname = "B"\ninput = ["job:A/sample=b/o"]\nshell = "cat o"\n'
        ann.write({"g.toml": stages, "s.csv": sheet(rows)})
        return ann.succeeds(f"zg run --file g.toml {options}").error

    run([("a", 1), ("b", 1)], "")
    assert "(B): 1 of 1" in run([("b", 1), ("bb", 1)])
    assert "(B): 0 of 1" in run([("b", 2), ("bb", 1)])
