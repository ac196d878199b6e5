"""Tables, compared with GNU parallel and with local loops."""

import csv
import io
import re

import pytest

# Examples of GNU parallel's tutorial, and the same in our syntax.
TUTORIAL = [
    ("echo < abc-file", "--each-line - -- echo {line} < abc-file"),
    ("echo ::: A B C ::: D E F", "--param a=A,B,C --param b=D,E,F -- echo {a} {b}"),
    (
        "-a abc-file -a def-file echo",
        "--each-line a=abc-file --each-line b=def-file -- echo {a} {b}",
    ),
    (
        "-a - -a def-file echo < abc-file",
        "--each-line a=- --each-line b=def-file -- echo {a} {b} < abc-file",
    ),
    ("echo ::: A B C :::: def-file", "--param a=A,B,C --each-line def-file -- echo {a} {line}"),
    ("echo :::: def-file ::: A B C", "--each-line def-file --param a=A,B,C -- echo {line} {a}"),
    (
        "--link echo ::: A B C ::: D E F",
        "--each-row <(echo a,b; paste -d, abc-file def-file) -- echo {a} {b}",
    ),
    ("echo {.} ::: A/B.C", "--param f=A/B.C -- echo {f.dir}/{f.stem}"),
    ("echo {//} ::: A/B.C B.C", "--param f=A/B.C,B.C -- echo {f.dir}"),
    ("echo {/.} ::: A/B.C A/B.C.D", "--param f=A/B.C,A/B.C.D -- echo {f.stem}"),
    ("echo {#} ::: A B C", "--param x=A,B,C -- echo {#}"),
    ("-I ,, echo ,, :::: abc-file", "--each-line abc-file -I ,, -- echo ,,"),
    (
        "echo /={1/} //={1//} /.={1/.} {2} ::: A/B.C D/E.F ::: x y",
        "--param f=A/B.C,D/E.F --param g=x,y -- echo /={f.name} //={f.dir} /.={f.stem} {g}",
    ),
    (
        "--header : --colsep '\\t' echo {f2} {f1} :::: tsv-file.tsv",
        "--each-row tsv-file.tsv -- echo {f2} {f1}",
    ),
    ("echo pre-{}-post ::: A B C", "--param x=A,B,C -- echo pre-{x}-post"),
    ("--dry-run echo {} ::: A 'B C'", "--dry-run --param 'x=A,B C' --shell 'echo {x}'"),
    (
        "-j2 'printf \"%s-start\\n%s\" {} {}; sleep 0.{}; echo -end' ::: 4 2 1",
        "-j2 --param t=4,2,1 --shell 'printf \"%s-start\\n%s\" {t} {t}; sleep 0.{t}; echo -end'",
    ),
    (
        "--tagstring {}: echo foo-{} ::: A B C | tr '\\t' ' '",
        "--label --param x=A,B,C -- echo foo-{x}",
    ),
    (
        "-q perl -e 'print \"@ARGV\\n\"' :::: odd-file",
        "--each-line odd-file -- perl -e 'print \"@ARGV\\n\"' {line}",
    ),
    (
        "'printf %s\\\\n {} | wc -c' :::: odd-file",
        "--each-line odd-file --shell 'printf %s\\\\n {line} | wc -c'",
    ),
    ("echo ::: $(seq 20) ::: $(seq -w 8 22)", "--param a=1-20 --param b=08-22 -- echo {a} {b}"),
    ("wc -l ::: *-file", "--each-file '*-file' -- wc -l {file}"),
    ("'wc -c < {}' ::: *-file", "--each-file '*-file' --stdin {file} -- wc -c"),
]


@pytest.mark.ci
@pytest.mark.needs("parallel", "perl")
@pytest.mark.parametrize("theirs, ours", TUTORIAL, ids=[theirs for theirs, _ in TUTORIAL])
def test_the_tutorial_of_gnu_parallel(ann, theirs, ours):
    odd = 'a  b\nit\'s; "x" $(false) `false` *\n\\n {line} {#}\n'
    ann.write(
        {
            "abc-file": "A\nB\nC\n",
            "def-file": "D\nE\nF\n",
            "tsv-file.tsv": "f1\tf2\nA\tB\nC\tD\n",
            "odd-file": odd,
        }
    )

    expected = ann.ok(f"parallel --will-cite -k {theirs}")
    assert expected
    ann.ok(f"zg run -k {ours}", expected)


@pytest.mark.slow
@pytest.mark.kinds("rootless", slow=["root", "bare"])
def test_each_chunk_gets_the_files_of_its_row(ann, kind):
    names = [
        "it's; x.avi",
        "$(touch hacked).avi",
        "[a]*.avi",
        "new\nline.avi",
        "-n.avi",
        *(f"{number}.avi" for number in range(200)),
    ]
    ann.write(
        {f"clips/{name}": name for name in names}
        | {
            "convert.sh": '#!/bin/sh\nls clips/*.avi -dq | wc -l; rev "$1" > "$2"\n',
            "clips/empty.avi": "",
        }
    )

    convert = (
        "zg run --each-file 'clips/*.avi' --output {file.dir}/{file.stem}.mp4 --get . "
        "--merge --shell './convert.sh {file} {file.dir}/{file.stem}.mp4'"
    )
    ann.ok(convert, "206\n" * 206)
    ann.ok("sed -i s/rev/cat/ convert.sh")
    ann.ok(convert)
    assert all(
        (ann.directory / "clips" / name).with_suffix(".mp4").read_text() == name for name in names
    )

    ann.fails(
        "zg run --param n=1-2 --get m --merge --shell 'echo {n} > same; echo > {n}'",
        "n=1/same and n=2/same differ",
    )
    ann.ok("test ! -e m/1 -a ! -e m/2")

    ann.write(
        {
            "../far/a/1.txt": "1\n",
            "../far/b/2.txt": "2\n",
            "sets/x/deep/f": "x\n",
            "sets/y/f": "y\n",
        }
    )
    for files in ["~/far/*/*.txt", "../far/*/*.txt", '"$PWD"/clips/1?.avi']:
        printed = ann.ok(f"ls {files} | zg run -k --each-line - -I {{}} --input {{}} -- wc -c {{}}")
        if kind == "bare":
            # In copy mode, an absolute argument leads into the copy.
            printed = re.sub(r"/.*/zg/view/", "/", printed)
        assert printed == ann.ok(f'for f in {files}; do wc -c "$f"; done')
    ann.ok(
        "zg run -k --no-input --param s=x,y --input 'sets/{s}' -- sh -c 'find sets -type f'",
        "sets/x/deep/f\nsets/y/f\n",
    )
    ann.ok("zg run -k --param s=1,2 --input 'clips/{s}.avi:in' -- cat in", "1.avi2.avi")
    ann.ok(
        "zg run -k --each-file 'clips/[12].avi' -- cat {file} clips/1.avi", "1.avi1.avi2.avi1.avi"
    )
    ann.fails("zg run --param s=x,z --input 'sets/{s}' -- true", "no file sets/z")


def test_mistakes_with_columns_are_named(ann):
    ann.notes("zg run --param x=1 -- echo {}", "{} is not replaced", "{x}")
    ann.fails("zg run --param 'x=1,R&D' -- bash -ec 'echo {x}'", "row 2", "--shell")
    ann.fails("zg run --param x=1 --shell 'echo \"{x}\"'", "inside quotes")
    ann.fails("zg run --param x=1 --param x=2 -- true", "two columns")
    ann.fails("zg run --param x=1,2 --array 0-1 -- true", "rows 1 to 2")
    ann.ok(
        "zg run --param x=5 --env 'E={x}%' "
        "-- sh -c 'echo $0 $1 $2 $E $ZG_PARAM_x' {{x}} '${x}' {zg.brace}y}",
        "{x} ${x} {y} 5% 5\n",
    )


def test_fix_the_script_and_continue(ann):
    ann.write(
        {
            "work.sh": (
                '#!/bin/sh\n[ $(($1 % 100)) = 7 ] && echo "bad $1" >&2 && exit 3\n'
                'echo "$1 old" | tee o\n'
            ),
            "rows": "".join(f"{number} {'x' * 99}\n" for number in range(1, 301)),
        }
    )
    command = "--each-line rows --shell 'set -- $ZG_PARAM_line; ./work.sh $1'"
    ann.fails(
        f"zg run --name first {command}",
        "3 of 300 chunks did not finish",
        "failed with exit code 3",
    )
    ann.fails("zg job wait first", "bad 7", "(7 xxx")

    ann.ok("sed -i '2d; s/old/new/' work.sh")
    ann.fails("zg job resubmit first.failed --wait", "--resume", "3 failed")
    ann.ok("zg job ls last | wc -l", "297\n")
    ann.fails(f"zg run --resume {command}", "changed since", "work.sh", "--keep-results")

    expected = "".join(
        f"{number} {'new' if number % 100 == 7 else 'old'}\n" for number in range(1, 301)
    )
    ann.ok(f"zg run --resume=last --keep-results -k --name whole {command}", expected)
    ann.ok(
        "zg job forget $(zg --json job list --all | grep -o '\"number\":[0-9]*' | cut -d: -f2 "
        "| tail -3 | head -2 | paste -sd,)"
    )
    ann.ok("zg run --input job:whole -- sh -c 'cat whole/*/o | sort -n'", expected)

    rows = list(csv.DictReader(io.StringIO(ann.ok("zg job table whole"))))
    assert [row["last_line"] for row in rows] == expected.splitlines()
    assert all(
        row["line"].startswith(f"{row['chunk']} ") and row["state"] == "finished" for row in rows
    )
    assert "7 xxx" in ann.ok("zg chunk list whole.7")


def test_a_resumed_job_reruns_the_rows_whose_files_have_changed(ann):
    ann.write({"in/a": "1\n", "in/b": "bad\n", "in/c": "3\n", "code": "old"})
    command = "-k --each-file 'in/*' --shell 'grep [0-9] {file} && cat code'"
    ann.fails(f"zg run {command}")

    ann.write({"in/0": "0\n", "in/a": "100\n", "in/b": "2\n", "in/c": "3\n", "code": "new"})
    expected = "0\nnew100\nnew2\nnew3\nold"
    kept = f"zg run --resume --keep-results {command}"
    assert ann.notes(kept, "1 of 4", "in/a has changed") == expected
    assert ann.notes(f"zg run --resume {command}", "4 of 4") == expected


@pytest.mark.slow
def test_a_resumed_job_refuses_an_input_that_is_a_symlink_that_was_switched(ann):
    ann.write({"v1/ref": "1", "v2/ref": "2"})
    line = "--input current/ref -- cat current/ref"
    ann.ok(f"ln -s v1 current; zg run {line}", "1")

    ann.notes(f"zg run --resume {line}", "1 of 1")
    ann.fails(f"ln -sfn v2 current; zg run --resume {line}", "changed since", "current/ref")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "now", "changed"),
    [
        ("--stdin i", "--stdin i", "i, standard input"),
        ("--input i", "--input i", "i"),
        ("--input d", "--input d", "d/i"),
        ("--no-input --input d", "--no-input --input d", "d/i"),
        ("--input i:x", "--input same/i:x", None),
        ("--input same/i:x", "--input other/i:x", "x"),
        ("--input same", "--input same", None),
        ("--no-input --input same", "--no-input --input same", None),
        ("--env 'V=1{a}'", "--env 'V=2{a}'", "$V"),
        ("--output p", "--output q", "--output"),
    ],
)
def test_a_resumed_job_lists_the_changes_that_concern_all_chunks(ann, before, now, changed):
    ann.write({"i": "1", "d/i": "1", "same/i": "1", "other/i": "2"})
    ann.ok(f"zg run --param a=x {before} -- touch p q")
    if before == now and changed:
        ann.write({"d/i" if "d" in before.split() else "i": "2"})

    ended = ann.run(f"zg run --resume --param a=x {now} -- touch p q")
    assert (ended.code != 0) == bool(changed), ended
    assert (f": {changed}. " if changed else "1 of 1") in ended.error, ended


@pytest.mark.ci
@pytest.mark.parametrize(
    "options",
    [
        "",
        pytest.param("--no-input", marks=pytest.mark.slow),
        pytest.param("--copy", marks=pytest.mark.slow),
        pytest.param("--cache", marks=pytest.mark.slow),
    ],
)
def test_a_resumed_job_compares_the_contents_of_a_rows_directory(ann, options):
    ann.write({"in/a/deep/x": "1\n", "in/b/deep/x": "2\n", "in/c/deep/x": "3\n"})
    line = f"zg run -k {options} --param s=a,b,c --input 'in/{{s}}' --shell 'cat in/{{s}}/deep/*'"
    ann.ok(line)

    ann.write({"in/a/deep/x": "9\n", "in/b/deep/x": "2\n", "in/c/deep/y": "4\n"})
    # With --cache, the recorded reads decide.
    reason = "1 of 3 chunks reused" if options == "--cache" else "in/a has changed"
    assert ann.notes(f"{line} --resume", "1 of 3", reason) == "9\n2\n3\n4\n"
    assert ann.notes(f"{line} --resume", "3 of 3") == "9\n2\n3\n4\n"
    ann.ok(line, "9\n2\n3\n4\n")


@pytest.mark.ci
@pytest.mark.parametrize(
    "form",
    [
        "job:maker/o",
        pytest.param("job:maker.{#}/o", marks=pytest.mark.slow),
        pytest.param("job:maker.merged/o", marks=pytest.mark.slow),
    ],
)
def test_a_resumed_job_compares_the_selected_results_of_another_job(ann, form):
    maker = "zg run --name maker --param a=x --shell 'date +%N > log; cat > o' --stdin ../value"
    reader = f"zg run --param a=x --input '{form}:in' --shell 'find -L in -type f | xargs cat'"
    ann.ok(f"echo 1 > ../value; {maker}; {reader}", "1\n")

    assert ann.notes(f"{maker}; {reader} --resume", "1 of 1") == "1\n"
    ann.write({"../value": "2\n"})
    assert ann.notes(f"{maker}; {reader} --resume", "0 of 1", "its input in") == "2\n"


@pytest.mark.slow
def test_a_resumed_array_is_refused_if_its_size_or_command_has_changed(ann):
    ann.ok("zg run --array 1-2 -- true")

    assert "warning" not in ann.succeeds("zg run --resume --array 1-2 -- true").error
    ann.fails("zg run --resume --array 1-3 -- true", "the size of the array")
    ann.fails("zg run --resume=last --array 1-2 -- echo", "the command")
    ann.notes("zg run --resume --array 1-2 -- echo", "nothing to keep")


@pytest.mark.ci
@pytest.mark.parametrize("options", ["-I @ -- echo @", "--env 'S={#}' -- printenv S"])
def test_a_resumed_job_reruns_moved_rows_if_an_option_uses_their_numbers(ann, options):
    ann.ok(f"zg run --param a=w,y {options}")

    line = f"zg run -k --resume --param a=w,x,y {options}"
    assert ann.notes(line, "1 of 3", "a=y runs again because it uses {#}") == "1\n2\n3\n"


@pytest.mark.ci
@pytest.mark.parametrize("directory", ["new", "mine", "."])
def test_a_get_names_what_an_earlier_array_has_left(ann, directory):
    ann.ok("mkdir mine; touch mine/notes; zg run --get unrelated -- touch r")
    line = f"zg run --get {directory} --array"
    assert "warning" not in ann.succeeds(f"{line} 1-2 -- touch r").error

    ann.notes(f"{line} 1-2,10 -- touch r", "not results of job", ": 1/r, 2/r\n")
    ann.notes(f"{line} 1-2 -- true", "not results of job", "01/r")


def test_a_resumed_job_finds_its_rows_by_their_values(ann):
    script = "--shell 'test -e fixed -o {s} != 2 && echo {k}{s} $(cat fixed 2> /dev/null)'"
    ann.fails(f"zg run --param k=a,b --param s=1-3 {script}", "failed")
    ann.ok("zg run -- true; echo again > fixed")

    expected = "a0 again\na1\na2 again\na3\nb0 again\nb1\nb2 again\nb3\n"
    line = f"zg run -k --resume --keep-results --param k=a,b --param s=0-3 {script}"
    assert ann.notes(line, "4 of 8 chunks have finished") == expected
    line = "zg run --resume=last --param s=1 -- true"
    ann.fails(line, "its columns are [k, s]")

    # `$ZG_CHUNK` stays the same when a row moves.
    ann.ok("zg run --param s=2-3 --shell 'echo $ZG_CHUNK'")
    options = "-k --param s=1-3 --shell 'echo $ZG_CHUNK'"
    assert ann.notes(f"zg run --resume {options}", "2 of 3") == ann.ok(f"zg run {options}")


PIPELINE = """
[[job]]
name = "copy"
each_row = "sheet.csv"
input = ["{reads}"]
shell = "echo $(cat {reads}) {label} $(cat code) > a"

[[job]]
name = "append"
input = ["job:copy.{#}/a"]
shell = "echo $(cat a code) > b"

[[job]]
name = "sum"
input = ["job:append"]
shell = "cat append/*/b > all"
"""


@pytest.mark.ci
def test_a_resumed_graph_reruns_one_chunk_of_each_stage_for_a_changed_sample(ann):
    def resume(code, *kept):
        ann.write({"code": f"{code}\n"})
        line = "zg run --file pipeline.toml --resume --keep-results --get out --force"
        error = ann.succeeds(line).error
        assert tuple(re.findall(r"\d+ of \d+(?= chunks have)", error)) == kept, error
        return ann.ok("cat out/sum/all").splitlines()

    sheet = "sample,reads,label\n{}b,in/b,x\nc,in/c,{}\n"
    ann.write({"pipeline.toml": PIPELINE, "sheet.csv": sheet.format("", "x"), "code": "0\n"})
    ann.write({"in/a": "A\n", "in/b": "B\n", "in/c": "C\n"})
    ann.notes("zg run --file pipeline.toml --resume", "nothing to keep")

    # A sample is added in front, then one is replaced, and then a cell is corrected.
    ann.write({"sheet.csv": sheet.format("a,in/a,x\n", "x")})
    assert resume(1, "2 of 3", "2 of 3", "0 of 1") == ["A x 1 1", "B x 0 0", "C x 0 0"]
    ann.write({"in/b": "D\n"})
    assert resume(2, "2 of 3", "2 of 3", "0 of 1") == ["A x 1 1", "D x 2 2", "C x 0 0"]
    ann.write({"sheet.csv": sheet.format("a,in/a,x\n", "y")})
    assert resume(3, "2 of 3", "2 of 3", "0 of 1") == ["A x 1 1", "D x 2 2", "C y 3 3"]

    ann.ok("rm -r out")
    assert resume(4, "3 of 3", "3 of 3", "1 of 1") == ["A x 1 1", "D x 2 2", "C y 3 3"]
    ann.ok("cat out/copy/*/a", "A x 1\nD x 2\nC y 3\n")

    ann.write({"pipeline.toml": PIPELINE.replace("cat a code", "cat code a")})
    assert resume(5, "3 of 3", "0 of 1") == ["5 A x 1", "5 D x 2", "5 C y 3"]


@pytest.mark.slow
def test_a_resumed_job_follows_its_row_in_another_job(ann):
    first = "zg run --name first --shell 'echo {s} > o' --param"
    second = "zg run -k --input 'job:first.{#}/o' --shell 'cat o'"
    ann.ok(f"{first} s=b,c; {second}", "b\nc\n")

    assert ann.notes(f"{first} s=a,b,c; {second} --resume", "2 of 3") == "a\nb\nc\n"


@pytest.mark.slow
def test_a_resumed_graph_reruns_the_jobs_that_wait_for_a_changed_chunk(ann):
    stages = '[[job]]\neach_file = "in/*"\nshell = "true"\nname = "first"\n'
    stages += '[[job]]\nafter = ["each:first"]\nshell = "true"\n'
    stages += '[[job]]\nafter = ["first"]\nshell = "true"\n'
    ann.write({"g.toml": stages, "in/a": "1", "in/b": "2"})
    ann.ok("zg run --file g.toml")

    ann.write({"in/b": "3"})
    error = ann.succeeds("zg run --file g.toml --resume").error
    assert re.findall(r"\d of \d(?= chunks have)", error) == ["1 of 2", "1 of 2", "0 of 1"]


def test_results_are_named_by_their_row(ann):
    ann.fails("zg run --param s=1 --get 'out/{typo}' -- true", "the columns are: s")

    def files(directory):
        return ann.ok(f"cd {directory}; find . -type f -printf '%P\\n' | LC_ALL=C sort").split()

    ann.ok("zg run --param lr=0.1,a/b --param seed=3,3 --get sweep -- touch r")
    names = [f"lr={lr}/seed={seed}/r" for lr in ["0.1", "a%2Fb"] for seed in ["3", "3~2"]]
    assert files("sweep") == names
    assert [line.split()[-1] for line in ann.ok("zg job ls last").splitlines()] == names
    ann.ok("zg get 'last/lr=0.1/*' some && zg run --input job:last:all --shell 'ls all/*/*/r'")
    assert files("some") == names[:2]
    assert ann.ok("zg logs last").split() == [f"all/{name}" for name in names]

    line = "zg run --each-file 'data/*' --get out -- cp {file} copy"
    for name in ["b", "c", "a"]:
        ann.write({f"data/{name}": name})
        ann.ok(line)
    assert files("out") == [f"data/{name}/copy" for name in "abc"]
    ann.notes(f"rm data/b; {line}", "not results of job", "data/b/copy")
    ann.fails(line.replace("out", "."), "data/a, which is a file", "--merge")

    ann.ok(line.replace("out", "'by/{file.name}'"))
    assert files("by") == ["a/copy", "c/copy"]
    ann.fails("zg run --param a=1,2 --param b=1,2 --get 'by/{a}' -- true", "would both be in 1")
    ann.fails("zg run --param a=..,x --get 'by/{a}' -- true", "refused")


@pytest.mark.slow
def test_placeholders_work_wherever_a_value_can_stand(ann):
    ann.ok("echo one > part01.txt; echo two > part02.txt; echo in1 > in1; echo in2 > in2")
    options = "--input 'part{#:2}.txt' --stdin 'in{#}' --env 'S=7{#}' --output 'r{#}'"
    script = 'cat - part* > r{#}; echo "$S {#} {zg.attempt}" >> r{#}; touch other'
    ann.ok(f"zg run --no-input --array 1-2 {options} --get 'out/n{{#}}' --shell '{script}'")
    assert ann.ok("ls out/*/*; cat out/n2/r2") == "out/n1/r1\nout/n2/r2\nin2\ntwo\n72 2 1\n"

    for option in ["--input", "--stdin", "--get"]:
        ann.fails(f"zg run {option} 'a{{zg.job}}' -- true", "{zg.job} is not known before")
    ann.fails("zg run -- echo {zg.jbo}", "{zg.jbo}", "{zg.job}")
    assert ann.ok("zg run --dry-run --array 3 -- echo {#} {zg.job}") == "echo 3 '{zg.job}'\n"


@pytest.mark.slow
@pytest.mark.parametrize("option", ["", "--env ODD", "--env 'OD*'", "--env-all"])
def test_inherited_variables_are_never_expanded(ann, option):
    odd = "{#} {{#}} {x} {zg.job} {zg.none} ${x}"
    line = f"ODD='{odd}' zg run --param x=1 {option} -- printenv ODD"
    assert ann.ok(line) == odd + "\n"


@pytest.mark.ci
def test_a_sheet_from_excel_gives_its_rows_and_its_script_runs_in_bash(ann):
    sheet = "Study 5;;\r\nSample;größe;grüße\r\nR&D;2;x\r\n;;\r\n"
    (ann.directory / "sheet.csv").write_bytes(sheet.encode("utf-16"))
    script = "for i in {1..{größe}}; do cat <(echo =$i{sample}{grüße}); done"

    output = ann.notes(f"zg run --each-row sheet.csv --shell '{script}'", "title", "'Study 5'")
    assert output == "=1R&Dx\n=2R&Dx\n"
    assert ann.ok("zg table last").endswith(",'=2R&Dx\n")


@pytest.mark.ci
def test_a_name_selects_its_job_and_a_word_with_two_meanings_changes_nothing(ann):
    ann.ok("zg run --name v1 --array 1-2 -- echo chunk && zg run --name v1.2 -- tee named")
    ann.ok("zg logs v1.1 && zg logs v1.2 && zg table v1.2 | wc -l", "chunk\n2\n")
    ann.ok("zg run --after v1.2 --input job:v1.2:in -- ls in", "named\n")
    ann.fails("zg cancel v1.2", "is the name of job", "name:v1.2")

    code, screen = ann.reply("zg job remove all", "[yes, no]", "no")
    assert code == 1 and "no job was removed" in screen, screen

    ann.ok("zg slurm ~/slurm && ~/slurm/sbatch --hold -J all --wrap true")
    ann.fails("zg job remove all", "also means all your jobs")
    ann.ok("zg cancel name:all && zg job remove name:all")
