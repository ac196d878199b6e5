"""`--cache`. Programs print a random word, so the output itself shows which chunks have run.

All of a view is in every key, so the tests of single rows use `--no-input`.
"""

RANDOM = "cat /proc/sys/kernel/random/uuid"


class Runs:
    """Counts the chunks that run, by the words that no earlier command has printed."""

    def __init__(self, ann):
        self.ann = ann
        self.seen = set()

    def expect(self, count, line):
        words = {word for word in self.ann.ok(line).split() if len(word) == 36}
        new = words - self.seen
        assert len(new) == count, (
            f"{line}\n{len(new)} of {len(words)} ran, not {count}\n"
            f"{self.ann.ok('zg job explain last')}"
        )
        self.seen |= words

    def explains(self, text):
        said = self.ann.ok("zg job explain last")
        assert text in said, said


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
    change(1, "echo a,1 >> rows.csv")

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
        ("--chunk-env A={size}x", "--chunk-env A={size}y"),
        ("--secret ONE", "--secret TWO"),
        ("--output x.a", "--output x.b"),
    ]:
        run(4, first)
        run(4, second)
        run(0, first)

    change(4, "echo 1 > ../stdin", options="--stdin ../stdin")
    change(4, "echo 2 > ../stdin", "standard input changed", "--stdin ../stdin")
    change(4, "true", options="--secret ONE")
    change(0, "echo other | zg secret set ONE", options="--secret ONE")


def test_any_change_in_a_view_is_named(ann):
    ann.write({"notes": "1", "../tools/bin/tool": f"#!/bin/sh\n{RANDOM}\n"})
    ann.profile = "PATH=~/tools/bin:$PATH; "
    runs = Runs(ann)
    line = "zg run --cache --name view -- tool"
    runs.expect(1, line)

    for change, reason in [
        ("echo 2 > notes", "notes changed"),
        ("touch notes", "notes changed"),
        ("echo '#' >> ../tools/bin/tool", "tools/bin/tool changed"),
    ]:
        runs.expect(0, line)
        runs.expect(1, f"{change}; {line}")
        runs.explains(reason)

    runs.expect(1, f"cp -a . ../copy; cd ../copy; {line}")
    runs.explains("the path of the folder changed")


def test_numbers_are_in_the_key_of_a_row_only_if_they_are_used(ann):
    runs = Runs(ann)
    for count, array in [(3, "1-3"), (0, "1-3"), (4, "1-4"), (1, "2-5")]:
        runs.expect(count, f"zg run --cache --array {array} --shell ': numbers; {RANDOM}'")
    for values, expected in [("b", "b 1\n"), ("a,b", "a 1\nb 2\n")]:
        ann.ok(f"zg run -k --cache --param x={values} --shell 'echo {{x}} $ZG_CHUNK'", expected)
    for count, values in [(3, "7,7,7"), (1, "6,7,7"), (2, "7,5-7,7,7")]:
        runs.expect(count, f"zg run --cache --param x={values} --shell ': equal {{x}}; {RANDOM}'")


def test_only_successes_are_reused_and_only_on_request(ann):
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
    flaky = "--secret WORD --param x=1 --shell 'echo $WORD; test $WORD != fails'"
    for word, option in [("old", "--cache"), ("fails", "--cache=refresh"), ("new", "--cache")]:
        ann.ok(
            f"echo {word} | zg secret set WORD >&2; zg run {option} {flaky} || true", f"{word}\n"
        )

    held = ann.ok(f"zg -q submit --hold --cache={number} -- true").strip()
    ann.fails(f"zg job forget {number}", held)
    ann.ok(f"zg job cancel {held}; zg job forget {number}")

    for option in ["--cwd /tmp", "--stdout /tmp/o", "--redundancy 2", "--researcher ann"]:
        ann.fails(f"zg run --cache {option} -- true", "--cache cannot be used with")


def test_one_changed_sample_runs_one_chunk_of_each_stage(ann):
    ann.write({f"samples/{number}.txt": f"sample {number}\n" for number in range(20)})
    stages = [
        ("--each-file 'samples/*.txt'", "tr a-z A-Z < {file} > upper"),
        ("--input 'job:one.%{CHUNK}/upper'", "rev upper > reversed"),
        ("--input 'job:two.%{CHUNK}/reversed'", "cat reversed reversed > {file.stem}.twice"),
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
