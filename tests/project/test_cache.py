"""`--cache`. Programs print a random word, so the output itself shows which chunks have run.

`test_cache_worker_files.py` has the files outside the workspace, and `test_cache_property.py`
compares cached runs with uncached ones after random edits.
"""

import re

import pytest

from lab.runs import RANDOM, Runs

pytestmark = pytest.mark.kinds("rootless", slow=["root"])


@pytest.mark.slow
def test_a_thousand_files_and_one_more_run_one_chunk(ann):
    ann.write({f"data/{number}.csv": f"{number}\n" for number in range(1000)})
    ann.write({"double.sh": f'#!/bin/sh\nmkdir -p out; cat "$1" "$1" > "out/$2.txt"; {RANDOM}\n'})
    runs = Runs(ann)
    line = (
        "zg run --cache --no-input --each-file 'data/*.csv' --get . --merge --force "
        "-- ./double.sh {file} {file.stem}"
    )
    runs.expect(1000, line)

    # It is sorted before all others, so every chunk gets another number.
    ann.write({"data/+.csv": "more\n"})
    runs.expect(1, line)
    runs.explains("1000 reused; 1 ran because data/+.csv is new")
    ann.ok("find . -exec touch {} +")
    runs.expect(0, line)

    ann.write({"data/7.csv": "seven\n"})
    runs.expect(1, line)
    runs.explains("1000 reused; 1 ran because data/7.csv changed")

    # The last job holds the results itself.
    ann.ok(
        "for job in $(zg --json job list --all | grep -o '\"number\":[0-9]*' | cut -d: -f2 "
        "| sort -n | tail -4 | head -3); do zg job forget $job; done"
    )
    ann.ok("rm -r out")
    runs.expect(0, line)
    ann.ok(
        "for file in data/*; do name=${file#data/}; "
        'cat "$file" "$file" | cmp - "out/${name%.csv}.txt" || exit; done'
    )


@pytest.mark.ci
def test_each_part_of_a_key_runs_the_chunks_that_have_it(ann):
    ann.write(
        {
            "rows.csv": "name,size\na,1\nb,2\nc,3\n",
            "in/a": "",
            "in/b": "",
            "in/c": "",
            "lib/shared": "1",
            "text": "1",
        }
    )
    ann.write({"work.sh": f"#!/bin/sh\ntouch x.a x.b; {RANDOM}\n"})
    ann.ok("echo 1 | zg secret set ONE; echo 2 | zg secret set TWO")
    ann.variables["ZG_CLUSTER"] = f"{ann.home}/.config/ziggurat/current"
    runs = Runs(ann)

    def run(count, options="", arguments="{name}"):
        runs.expect(
            count,
            f"zg run --cache --name parts --each-row rows.csv --input 'in/{{name}}' --get got "
            f"--force --no-input --input lib {options} -- ./work.sh {arguments}",
        )

    def change(count, command, reason=None, options=""):
        ann.ok(command)
        run(count, options)
        if reason:
            runs.explains(reason)
        run(0, options)

    run(3)
    run(0)
    for options in [
        "--cpus 2",
        "--mem 200M --time-limit 1h --retries 2",
        "-j1 --priority 3",
        "--env ZG_CLUSTER",
    ]:
        run(0, options)
    run(0, arguments="{name.stem}")

    change(1, "echo x > in/b", "2 reused; 1 ran because in/b changed")
    change(1, "chmod +x in/c", "in/c changed")
    change(1, "sed -i s/c,3/c,4/ rows.csv")
    change(0, "(head -1 rows.csv; tail -n +2 rows.csv | tac) > ../rows && cp ../rows rows.csv")
    # The first column no longer identifies the rows, so all of them get another `$ZG_CHUNK`.
    change(4, "echo a,1 >> rows.csv")
    change(1, "echo a,1 >> rows.csv")
    change(0, "sed -i '$d' rows.csv")

    change(4, "echo 2 > lib/shared", "4 ran because lib/shared changed")
    change(4, "mv lib/shared lib/renamed")
    change(4, "chmod +x lib/renamed")
    change(4, "ln -s renamed lib/link")
    change(4, "ln -sf other lib/link")
    change(4, "mkdir lib/empty")
    change(4, "echo '#' >> work.sh", "work.sh changed")

    run(4, arguments="{name} more")
    runs.explains("because the command changed")
    for first, second in [
        ("--env A=1", "--env A=2"),
        ("--env A={size}x", "--env A={size}y"),
        ("--secret ONE", "--secret TWO"),
        ("--output x.a", "--output x.b"),
    ]:
        run(4, first)
        run(4, second)
        run(0, first)

    change(4, "echo 1 > ../stdin", options="--stdin ../stdin")
    change(4, "echo 2 > ../stdin", "standard input changed", "--stdin ../stdin")
    run(0, "--secret ONE")
    change(0, "echo 1 | zg secret set ONE; echo 3 | zg secret set TWO", options="--secret ONE")
    change(4, "echo other | zg secret set ONE", "a secret changed", "--secret ONE")


COUNT = f'#!/bin/sh\nwc -l < "$1" > lines; {RANDOM}\n'
COUNT_LINE = "zg run --cache --each-file 'data/*.csv' -- ./count {file}"


@pytest.mark.slow
@pytest.mark.needs("git")
def test_everyday_events_run_only_new_work(ann):
    ann.write({f"data/{number}.csv": f"{number}\n" for number in range(10, 16)})
    ann.write({"count": COUNT, "README.md": "1", "later.py": "import lib", "lib.py": ""})
    ann.ok("git init -q .")
    runs = Runs(ann)
    runs.expect(3, COUNT_LINE.replace("*", "1[0-2]"))
    runs.expect(3, COUNT_LINE)

    for event in [
        "echo more >> README.md",
        "date > run.log",
        "python3 later.py",
        "echo swap > .count.swp",
        "echo '#' >> later.py",
        "chmod -R g+w .",
        "find . -exec touch {} +",
        "git add -A",
        "zg get last out",
        "echo x > ~/new-in-the-home",
    ]:
        ann.ok(event)
        runs.expect(0, COUNT_LINE)
    runs.expect(0, COUNT_LINE.replace("*", "1[35]"))
    runs.expect(0, COUNT_LINE.replace("run", "run --mem 100M"))

    for count, event, reason in [
        (1, "echo 9 > data/09.csv", "data/09.csv is new"),
        (1, "echo 99 > data/11.csv", "data/11.csv changed"),
        (0, "echo 11 > data/11.csv", "7 reused"),
        (0, "rm data/12.csv", "6 reused"),
        (6, "echo '#' >> count", "6 ran because count changed"),
        (6, "echo 1 > lines", "6 ran because lines is new"),
        (6, "export COLOR=red", "$COLOR changed"),
        (6, "cp -a . ../copy; cd ../copy", "the path of the project directory changed"),
    ]:
        runs.expect(count, f"{event}; {COUNT_LINE}")
        runs.explains(reason)


def test_python_depends_on_the_names_beside_its_script_and_on_its_environment(ann):
    ann.ok("python3 -m venv --without-pip .venv")
    ann.activate(".venv")
    packages = ann.ok("echo .venv/lib/*/site-packages").strip()
    ann.write({f"{packages}/used.py": "", f"{packages}/unused.py": "", "README.md": "1"})
    ann.write(
        {
            "work.py": "import uuid; open('o', 'w'); import lib, used; print(uuid.uuid4())",
            "lib.py": "A = 1",
        }
    )
    runs = Runs(ann)
    line = "zg run --cache --get out -- python work.py"
    runs.expect(1, line)

    for count, event, reason in [
        (0, "echo more >> README.md", "1 reused"),
        (0, "python -c 'import lib, unused'", "1 reused"),
        (1, "echo 'A = 2' > lib.py", "lib.py changed"),
        (1, "touch uuid.txt", "uuid.txt is new"),
        (1, f"echo B = 1 > {packages}/used.py", "used.py changed"),
    ]:
        runs.expect(count, f"{event}; {line}")
        runs.explains(reason)


@pytest.mark.slow
def test_a_failed_lookup_on_path_depends_on_that_name_only(ann):
    ann.ok("python3 -m venv --without-pip .venv")
    ann.profile = ". .venv/bin/activate; "
    packages = ann.ok("echo .venv/lib/*/site-packages").strip()
    ann.write({"align.sh": f"#!/bin/sh\nfaster 2> /dev/null || seq 2 | sort -r\n{RANDOM}\n"})
    runs = Runs(ann)

    for count, files in [
        (1, {}),
        (0, {f"{packages}/six.py": "", ".venv/bin/other": "#!/bin/sh\n"}),
        (1, {".venv/bin/sort": "#!/bin/sh\necho another sort\n"}),
        (1, {".venv/bin/faster": "#!/bin/sh\necho fast\n"}),
    ]:
        ann.write(files)
        runs.compare(count, "zg run --cache -- ./align.sh")


def test_a_run_that_has_asked_for_a_file_is_reused(ann):
    ann.write({"../data/large/a": "1", "../data/large/b": "1"})
    ann.write({"read.sh": f"#!/bin/sh\ncat ~/data/*/a; echo; {RANDOM}\n"})
    ann.ok("zg allow ~/data")
    runs = Runs(ann)
    for count, event in [
        (1, "true"),
        (0, "echo 2 > ~/data/large/b"),
        (1, "echo 2 > ~/data/large/a"),
    ]:
        runs.expect(count, f"{event}; zg run --cache -- ./read.sh")


@pytest.mark.slow
def test_small_runs_and_a_refresh_do_not_hide_a_large_run(ann):
    runs = Runs(ann)
    line = f"zg run --cache --shell ': hide {{n}}; {RANDOM}' --param n="
    runs.expect(8, f"{line}1-8")
    for number in range(5, 11):
        runs.expect(int(number > 8), f"{line}{number}")
    runs.expect(0, f"{line}1-10")

    runs.expect(1, f"{line}1-10 --array 2".replace("--cache", "--cache=refresh"))
    refreshed = ann.ok("zg logs last")
    for number in range(5, 9):
        runs.expect(0, f"{line}{number}")
    runs.expect(0, f"{line}1-10")
    ann.ok("zg logs last.2", refreshed)


def test_a_result_that_was_made_from_a_checkpoint_is_not_reused(ann):
    script = "cat state 2> /dev/null || { cp in state; exit 1; }"
    for content in ["1\n", "2\n"]:
        ann.write({"in": content})
        ann.ok(f"zg submit --cache --checkpoint --wait --retries 1 --shell '{script}'")
        ann.ok("zg logs last", content)
    assert "resumed from a checkpoint" in ann.ok("zg explain last")


@pytest.mark.ci
def test_a_row_keeps_its_result_when_it_moves_unless_the_command_has_its_number(ann):
    ann.write({"id.sh": f"echo $1 $ZG_CHUNK ${{ZG_CHUNK_COUNT-unset}}; {RANDOM}"})
    runs = Runs(ann)

    ids = {}
    for count, values in [(2, "b,c"), (1, "a,b,c"), (0, "c,a")]:
        output = runs.compare(count, f"zg run -k --cache --param x={values} -- sh id.sh {{x}}")
        for value, line in zip(values.split(","), output.splitlines(), strict=True):
            assert re.fullmatch(rf"{value} \d+_row unset", line)
            assert ids.setdefault(value, line.split()[1]) == line.split()[1]
    assert len(set(ids.values())) == 3

    for count, values in [(3, "7,7,7"), (1, "6,7,7"), (2, "7,5-7,7,7")]:
        runs.compare(count, f"zg run -k --cache --param x={values} -- sh id.sh {{x}}")

    for options in [
        f"--shell 'echo {{x}} {{#}}; {RANDOM}'",
        f"--env 'N={{#}}' --shell 'echo {{x}} $N; {RANDOM}'",
    ]:
        for count, values, expected in [
            (1, "b", "b 1\n"),
            (2, "a,b", "a 1\nb 2\n"),
            (1, "a,b,c", "a 1\nb 2\nc 3\n"),
        ]:
            line = f"zg run -k --cache --param x={values} {options}"
            assert runs.compare(count, line) == expected


@pytest.mark.slow
def test_a_plain_array_has_its_number_and_its_size_in_the_key(ann):
    # The names of the environment variables appear in no file.
    script = f"printenv | grep -E '^ZG_C.UNK(_C.UNT)?=' | sort | cut -d= -f2 | xargs; {RANDOM}"
    ann.write({"share.sh": script})
    runs = Runs(ann)

    for count, first, last in [(3, 1, 3), (0, 1, 3), (4, 1, 4), (1, 2, 5)]:
        output = runs.compare(count, f"zg run -k --cache --array {first}-{last} -- sh share.sh")
        found = [sorted(map(int, line.split())) for line in output.splitlines()]
        assert found == [sorted([it, last - first + 1]) for it in range(first, last + 1)]


@pytest.mark.slow
def test_a_dry_run_says_that_it_cannot_know_what_will_be_reused(ann):
    line = "--param x=a,b --dry-run -- echo {x}"
    cached = ann.succeeds(f"zg run --cache {line}")
    uncached = ann.succeeds(f"zg run {line}")

    assert cached.output == uncached.output
    assert "reuse" in cached.error and "reuse" not in uncached.error


def test_only_successes_are_reused_and_only_on_request(ann, cluster):
    runs = Runs(ann)
    script = f"--param code=0,1 --shell '{RANDOM}; exit {{code}}' || true"
    runs.expect(2, f"zg run {script}")
    ann.fails("zg run --cache=last -- true", "ran without --cache")
    runs.expect(2, f"zg run --cache {script}")
    first = ann.ok("zg job logs last.1")
    number = ann.ok("zg --json job info last | grep -o '\"number\":[0-9]*' | cut -d: -f2").strip()
    runs.expect(1, f"zg run --cache {script}")
    runs.expect(2, f"zg run {script}")

    runs.expect(2, f"zg run --cache=refresh {script}")
    refreshed = ann.ok("zg job logs last.1")
    for option, expected in [("--cache", refreshed), (f"--cache={number}", first)]:
        runs.expect(1, f"zg run {option} {script}")
        ann.ok("zg job logs last.1", expected)

    # A refresh that fails does not bring older results back.
    # Its file belongs to the operating system, so it is not compared.
    flaky = "--param x=1 --shell 'word=$(cat /var/lib/word); echo $word; $word'"
    for word, option in [("true", "--cache"), ("false", "--cache=refresh"), (":", "--cache")]:
        for machine in cluster.workers:
            machine.root.ok(f"echo {word} > /var/lib/word")
        ann.ok(f"zg run {option} {flaky} || true", f"{word}\n")

    held = ann.ok(f"zg -q submit --hold --cache={number} -- true").strip()
    ann.fails(f"zg job forget {number}", held)
    ann.ok(f"zg job cancel {held}; zg job forget {number}")

    for option in ["--cwd /tmp", "--stdout /tmp/o", "--redundancy 2", "--researcher ann"]:
        ann.fails(f"zg run --cache {option} -- true", "--cache cannot be used with")


@pytest.mark.ci
@pytest.mark.kinds("rootless", slow=["root", "bare"])
def test_one_changed_sample_runs_one_chunk_of_each_stage(ann):
    ann.write({f"samples/{number}.txt": f"sample {number}\n" for number in range(20)})
    stages = [
        ("--each-file 'samples/*.txt'", "tr a-z A-Z < {file} > upper"),
        ("--input 'job:one.{#}/upper'", "rev upper > reversed"),
        ("--input 'job:two.{#}/reversed'", "cat reversed reversed > {file.stem}.twice"),
    ]
    runs = Runs(ann)
    submit = "zg submit --cache --no-input"

    def run(*counts):
        for name, (options, script) in zip(["one", "two", "three"], stages):
            ann.ok(f"{submit} --name {name} {options} --shell '{script}; {RANDOM}'")
        ann.ok("zg job wait three && zg job get three out --merge --force")
        for name, count in zip(["one", "two", "three"], counts):
            runs.expect(count, f"zg job logs {name}")
        ann.ok(
            "for file in samples/*; do cat $file $file | tr a-z A-Z | rev "
            "| cmp - out/$(basename $file .txt).twice || exit; done"
        )

    run(20, 20, 20)
    ann.write({"samples/3.txt": "changed\n"})
    run(1, 1, 1)
    ann.write({"samples/0-new.txt": "new\n"})
    run(1, 1, 1)
    # The first stage gives the same bytes again.
    ann.write({"samples/3.txt": "CHANGED\n"})
    run(1, 0, 0)


@pytest.mark.ci
def test_a_fetched_result_counts_when_another_command_reads_it(ann):
    runs = Runs(ann)
    for word in ["first", "second"]:
        ann.ok(f"zg run --get . --force --shell 'echo {word} > model'")
        runs.expect(1, f"zg run --cache --get . --shell 'cat model > report; {RANDOM}'")
        ann.ok("cat report; rm report", f"{word}\n")

    for names in ["a,b", "c"]:
        ann.ok(f"zg run --get . --merge --param x={names} --shell 'echo {{x}} > {{x}}.part'")
        for count in [1, 0]:
            runs.expect(count, f"zg run --cache --shell 'cat *.part; {RANDOM}'")
        assert ann.ok("zg job logs last").startswith(ann.ok("cat *.part"))
    for line in ["--shell 'find . | grep -c [.]part'", "--input . --shell 'ls | grep -c [.]part'"]:
        ann.ok(f"zg run --cache {line}", "3\n")

    # The same command with other values is another command.
    for source, target in [("model", "copy"), ("copy", "second")]:
        ann.ok(
            f"zg run --cache --get . --merge --param s={source} --param t={target} "
            f"-- cp {{s}} {{t}} && cmp model {target}"
        )

    # The results of all chunks of an array, in a summary.
    for count, values in [(1, "a,b"), (0, "a,b"), (1, "a,c")]:
        ann.ok(f"zg submit --name parts-of-sum --param x={values} --shell 'echo {{x}} > part'")
        runs.expect(
            count, f"zg run --cache --input job:parts-of-sum:all --shell 'cat all/*/part; {RANDOM}'"
        )
        assert ann.ok("zg job logs last").split()[:2] == values.split(",")

    # A program that changes its input does new work each time.
    ann.write({"count": "x\n"})
    for _ in range(3):
        runs.expect(1, f"zg run --cache --get . --shell 'echo x >> count; {RANDOM}'")
    ann.ok("wc -l < count", "4\n")


@pytest.mark.kinds("rootless", ci=["root"])
def test_editing_the_script_of_the_last_stage_repeats_only_that_stage(ann):
    ann.write({f"samples/{number}.txt": f"sample {number}\n" for number in range(5)})
    ann.write({"first.sh": f'rev "$1" > reversed; {RANDOM}', "last.sh": f"cat all/*/*; {RANDOM}"})
    runs = Runs(ann)

    for first, last in [(5, 1), (0, 1)]:
        ann.ok("zg submit --cache -J first --each-file 'samples/*' -- sh first.sh {file}")
        runs.expect(last, "zg run --cache --input job:first:all -- sh last.sh")
        runs.expect(first, "zg logs first")
        ann.ok("echo >> last.sh")
