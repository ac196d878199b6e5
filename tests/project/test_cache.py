"""`--cache`. Programs print a random word, so the output itself shows which chunks have run.

`test_cache_property.py` compares cached runs with uncached ones.
"""

import pytest

from lab import until

pytestmark = pytest.mark.kinds("rootless", slow=["root"])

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
def test_programs_and_files_outside_the_project_count(ann, cluster):
    ann.write({"../tools/bin/tool": f"#!/bin/sh\n{RANDOM}\n", "../common/module": "1"})
    ann.profile = "PATH=~/tools/bin:/var/lib/lab/bin:$PATH; "
    runs = Runs(ann)
    script = (
        "tool; cat ../common/module /var/lib/lab/ref/g.fa /var/lib/lab/index/*; "
        "theirs --prefix=/var/lib/lab/db"
    )
    line = f"zg run --cache --name outside --shell '({script}) 2> /dev/null'"

    def on_workers(command):
        for machine in cluster.workers:
            machine.root.ok(command)

    on_workers(
        "mkdir -p /var/lib/lab; cd /var/lib/lab; mkdir -p ref index/deep bin; "
        "echo 1 | tee ref/g.fa index/a db.1; "
        "echo '#!/bin/sh' > bin/theirs; chmod +x bin/theirs; "
        "find ref index bin db.1 -exec touch -d 2020-01-01 {} +"
    )
    runs.expect(1, line)
    for name in ["ref/g.fa", "index/deep/b", "bin/theirs", "db.1"]:
        runs.expect(0, line)
        on_workers(f"echo '#' >> /var/lib/lab/{name}; touch -d 2021-01-01 /var/lib/lab/{name}")
        runs.expect(1, line)
        runs.explains(f"the worker's /var/lib/lab/{name.removesuffix('/deep/b')} changed")

    for name in ["tools/bin/tool", "common/module"]:
        runs.expect(1, f"echo '#' >> ../{name}; {line}")
        runs.explains(f"{name} changed")


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        "-- ./main.sh",
        "-- python3 main.py",
        "--no-input -- ./work.sh",
        "--no-input --input job:copier/made.sh -- sh made.sh",
        "--no-input --input job:copier -- sh copier/made.sh",
        "--stdin work.sh -- sh",
    ],
)
def test_files_of_the_worker_count_if_only_a_script_names_them(ann, cluster, options):
    script = (
        'cat "/var/lib/named/ref/g 1.fa" /var/lib/named/index/* /var/lib/named/later/x; theirs\n'
        "curl --version https://example.org/var/lib/named/other 1/2/2020"
    )
    ann.write({"work.sh": f"#!/bin/sh\n(\n{script}\n) > /dev/null 2>&1\n{RANDOM}\n"})
    ann.write(
        {"main.sh": "#!/bin/sh\n. ./work.sh\n", "main.py": "import os; os.system('./work.sh')"}
    )
    ann.ok("zg run --name copier -- cp work.sh made.sh")
    ann.profile = "PATH=/var/lib/named/first:/var/lib/named/bin:$PATH; "

    def change(*names):
        for machine in cluster.workers:
            for name in names:
                path = f"'/var/lib/named/{name}'"
                machine.root.ok(
                    f"mkdir -p $(dirname {path}); echo '#' >> {path}; chmod +x {path}; "
                    f"touch -d 2020-01-01 {path}"
                )

    for machine in cluster.workers:
        machine.root.ok("rm -rf /var/lib/named")
    change("ref/g 1.fa", "index/a", "bin/theirs", "bin/other")
    runs = Runs(ann)
    line = f"zg run --cache {options}"
    runs.expect(1, line)

    change("other", "ref/other", "bin/other")
    for name, shown in [
        ("ref/g 1.fa", "ref/g 1.fa"),
        ("ref/g 1.fa.fai", "ref/g 1.fa"),
        ("ref/g 1.dict", "ref/g 1.fa"),
        ("index/b", "index"),
        ("bin/theirs", "bin/theirs"),
        ("first/theirs", "first/*"),
        ("later/x", "later"),
    ]:
        runs.expect(0, line)
        change(name)
        runs.expect(1, line)
        runs.explains(f"the worker's /var/lib/named/{shown} changed")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "script"),
    [
        ("--", "cat ${REF:-/var/lib/ways/ref/g.fa}"),
        ("--", "D=/var/lib/ways/ref/g.fa; cat $D"),
        ("--", 'cat /var/lib/ways/ref/g.fa\nB=.; : "$B"/var ${B}/var + "/var"'),
        ("--", ". /var/lib/ways/site.env; cat $REF"),
        ("--env DIRECTORY=/var/lib/ways/ref --", "cat $DIRECTORY/g.fa"),
        ("--param x=ref --chunk-env 'DIRECTORY=/var/lib/ways/{x}' --", "cat $DIRECTORY/g.fa"),
        ("--no-input --input list --", "xargs cat < list"),
    ],
)
def test_a_script_names_a_file_of_the_worker_and_no_other(ann, cluster, options, script):
    def on_workers(command):
        for machine in cluster.workers:
            machine.root.ok(f"mkdir -p /var/lib/ways/ref; cd /var/lib/ways; {command}")

    ann.write({"read.sh": f"#!/bin/sh\n{script}\n{RANDOM}\n", "list": "/var/lib/ways/ref/g.fa\n"})
    on_workers(
        "echo REF=/var/lib/ways/ref/g.fa > site.env; echo >> ref/g.fa; "
        "touch -d @1 site.env ref/g.fa"
    )
    runs = Runs(ann)
    for count, event in [(1, "true"), (0, "echo >> log"), (1, "echo >> ref/g.fa")]:
        on_workers(event)
        runs.expect(count, f"zg run --cache {options} ./read.sh")


@pytest.mark.slow
def test_a_script_finds_what_is_new_on_the_worker(ann, cluster):
    def on_workers(command):
        for machine in cluster.workers:
            machine.root.ok(
                f"mkdir -p /var/lib/new/bin /var/lib/new/v1; cd /var/lib/new; {command}"
            )

    on_workers("touch -d @1 v1/genome.fa; ln -s v1/genome.fa ref")
    ann.profile = "PATH=/var/lib/new/bin:$PATH; "
    script = "faster 2> /dev/null || echo plain; cat $(realpath /var/lib/new/ref).fai 2> /dev/null"
    ann.write({"find.sh": f"#!/bin/sh\n{script}\ntrue\n"})

    for event, expected in [
        ("true", "plain\n"),
        ("echo 'echo fast' > bin/faster; touch -d @1 bin/faster", "plain\n"),
        ("chmod +x bin/faster", "fast\n"),
        ("echo index > v1/genome.fa.fai", "fast\nindex\n"),
        ("chmod -x bin/faster", "plain\nindex\n"),
    ]:
        on_workers(event)
        ann.ok("zg run --cache -- ./find.sh", expected)


@pytest.mark.slow
def test_of_hundreds_of_samples_on_the_worker_only_the_changed_ones_run(ann, cluster):
    def on_workers(command):
        for machine in cluster.workers:
            machine.root.ok(f"mkdir -p /var/lib/samples; cd /var/lib/samples; {command}")

    # In so large a directory, an index must still be found.
    on_workers("touch -d @1 $(seq -f %g.bam 5000) $(seq -f %g.bam.bai 300)")
    ann.write({"rows": "".join(f"/var/lib/samples/{number}.bam\n" for number in range(1, 301))})
    runs = Runs(ann)
    line = f"zg run --cache --each-line rows --shell ': {{line}}; {RANDOM}'"

    runs.expect(300, line)
    on_workers("touch -d @2 $(seq -f %g.bam.bai 20) 21.bam.csi 301.bam")
    runs.expect(21, line)


@pytest.mark.slow
def test_a_file_of_the_worker_that_changes_during_a_run_is_read_again(ann, cluster):
    def install(text):
        for machine in cluster.workers:
            machine.root.ok(f"echo {text} > /var/lib/changing; touch -d @1 /var/lib/changing")

    install("old")
    wait = "until grep -q newer /var/lib/changing; do sleep 0.1; done"
    ann.write({"read.sh": f"#!/bin/sh\ncat /var/lib/changing; {wait}\n"})
    job = ann.ok("zg -q submit --cache -- ./read.sh").strip()
    until("it has read the file", lambda: "old" in ann.run(f"zg logs {job}").output)
    install("newer")
    ann.ok(f"zg wait {job}")

    ann.ok("zg run --cache -- ./read.sh", "newer\n")


@pytest.mark.slow
def test_a_run_is_not_reused_if_a_file_names_too_many_paths_of_the_worker(ann):
    ann.write({"sheet.csv": "".join(f"{n},/var/lib/sample-{n}\n" for n in range(1001))})
    runs = Runs(ann)
    for _ in range(2):
        runs.expect(1, f"zg run --cache --shell 'wc -l sheet.csv; {RANDOM}'")
    runs.explains("sheet.csv could not be compared")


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


@pytest.mark.ci
def test_a_file_that_was_read_puts_the_variables_that_it_mentions_into_the_key(ann):
    ann.write({"seed.sh": "echo $ZG_CHUNK", "share.sh": "echo $ZG_CHUNK/$ZG_CHUNK_COUNT"})
    for values, expected in [("b", "1\n"), ("a,b", "1\n2\n")]:
        ann.ok(f"zg run -k --cache --param x={values} -- sh seed.sh", expected)
    for array, expected in [("1-2", "1/2\n2/2\n"), ("1-3", "1/3\n2/3\n3/3\n")]:
        ann.ok(f"zg run -k --cache --array {array} -- sh share.sh", expected)

    runs = Runs(ann)
    for count, values in [(1, "b"), (1, "a,b")]:
        runs.expect(count, f"zg run --cache --param x={values} --shell ': unread; {RANDOM}'")


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        "--stdin seed.sh -- sh -c sh",
        "--shell 'tail -n 1 large | sh'",
        "--input job:maker -- sh maker/made.sh",
        "--no-input --input job:maker/made.sh -- sh made.sh",
        "-- python -c 'import installed'",
        "-- sh /var/lib/lab/seed.sh",
        "-- sh call.sh",
    ],
)
def test_the_number_counts_wherever_a_program_that_reads_it_comes_from(ann, cluster, options):
    ann.write({"seed.sh": "echo $ZG_CHUNK", "large": "\n" * (17 << 20) + "echo $ZG_CHUNK"})
    ann.write({"call.sh": "sh /var/lib/lab/seed.sh"})
    ann.ok("zg run --name maker -- cp seed.sh made.sh")
    for machine in cluster.workers:
        machine.root.ok("mkdir -p /var/lib/lab; echo 'echo $ZG_CHUNK' > /var/lib/lab/seed.sh")

    if "python" in options:
        ann.ok("python3 -m venv --without-pip .venv")
        ann.activate(".venv")
        packages = ann.ok("echo .venv/lib/*/site-packages").strip()
        ann.write({f"{packages}/installed.py": "import os; print(os.environ['ZG_CHUNK'])"})

    for values, expected in [("b", "1\n"), ("a,b", "1\n2\n")]:
        ann.ok(f"zg run -k --cache --param x={values} {options}", expected)


PACK = """set -e; mkdir ../code; cd ../code
yes 'import os; number = os.environ["ZG_CHUNK"]' | head -n 99 > __main__.py
echo 'print(number)' >> __main__.py
python3 -m zipapp --compress --python /usr/bin/python3 . -o "$OLDPWD/app.pyz"
tar -czf "$OLDPWD/code.tar.gz" .; tar -cJf "$OLDPWD/code.tar.xz" .
cd -; ! grep -q ZG_CHUNK app.pyz code.tar.*"""


@pytest.mark.needs("xz")
@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        "-- ./app.pyz",
        "--no-input --input app.pyz -- python3 app.pyz",
        "--shell 'tar -xOf code.tar.gz | python3'",
        "--shell 'tar -xOf code.tar.xz | python3'",
        "--input job:packer -- python3 packer/made.pyz",
        "-- python3 .venv/share/app.pyz",
    ],
)
def test_the_number_counts_if_the_program_that_reads_it_is_compressed(ann, options):
    ann.ok(PACK)
    ann.ok("zg run --name packer -- cp app.pyz made.pyz")
    if ".venv" in options:
        ann.ok("python3 -m venv --without-pip .venv && mkdir .venv/share && mv app.pyz .venv/share")
        ann.activate(".venv")

    for values, expected in [("b", "1\n"), ("a,b", "1\n2\n")]:
        ann.ok(f"zg run -k --cache --param x={values} {options}", expected)


@pytest.mark.slow
def test_resuming_refuses_moved_rows_if_a_compressed_program_reads_the_number(ann):
    ann.ok(PACK)
    ann.ok("zg run --param x=b -- ./app.pyz")

    ann.fails("zg run --resume --param x=a,b -- ./app.pyz", "different numbers now")


@pytest.mark.slow
def test_compressed_files_without_the_word_let_rows_move(ann):
    ann.write({"code/__main__.py": "import uuid; print(uuid.uuid4())"})
    ann.ok("python3 -m zipapp --compress code && seq 99999 | gzip > numbers.gz")

    runs = Runs(ann)
    script = "gzip -t numbers.gz && python3 code.pyz"
    for values in ["b", "a,b"]:
        runs.expect(1, f"zg run --cache --param x={values} --shell '{script}'")


@pytest.mark.slow
def test_a_path_of_the_worker_counts_however_it_is_named(ann, cluster):
    for content in ["1", "22"]:
        for machine in cluster.workers:
            machine.root.ok(f"mkdir -p /var/lib/lab; cd /var/lib/lab; echo {content} | tee 'a b' c")

        for options in [
            """--shell 'cat "/var/lib/lab/a b"'""",
            r"--shell 'cat /var/lib/lab/a\ b'",
            "--shell 'seq 30 | grep -x -f/var/lib/lab/c'",
            "--env REF=/var/lib/lab/c --shell 'cat $(printenv REF)'",
            "--env REF=/var/lib/lab --shell 'cat ${REF}/c'",
            "-- bash -c 'cat /var/lib/lab/a{\\ b,\\ b} | uniq'",
        ]:
            ann.ok(f"zg run --cache {options}", f"{content}\n")


def test_a_result_that_was_made_from_a_checkpoint_is_not_reused(ann):
    script = "cat $ZG_PREVIOUS_DIR/state 2> /dev/null || { cp in state; exit 1; }"
    for content in ["1\n", "2\n"]:
        ann.write({"in": content})
        ann.ok(f"zg submit --cache --wait --retries 1 --shell '{script}'")
        ann.ok("zg logs last", content)
    assert "a previous attempt" in ann.ok("zg explain last")


@pytest.mark.ci
def test_a_symlink_on_the_worker_counts_by_its_target(ann, cluster):
    for version in ["1", "2"]:
        for machine in cluster.workers:
            machine.root.ok(
                f"mkdir -p /var/lib/lab; cd /var/lib/lab; echo {version} > v{version}; "
                f"touch -d @0 v{version}; ln -sfn v{version} current"
            )
        ann.ok("zg run --cache -- cat /var/lib/lab/current", f"{version}\n")


@pytest.mark.ci
def test_numbers_are_in_the_key_of_a_row_only_if_they_are_used(ann):
    ann.profile = "PATH=/var/lib/unused/bin:$PATH; "
    runs = Runs(ann)
    for count, array in [(3, "1-3"), (0, "1-3"), (1, "1-4"), (1, "2-5")]:
        runs.expect(count, f"zg run --cache --array {array} --shell ': numbers; {RANDOM}'")
    for values, expected in [("b", "b 1\n"), ("a,b", "a 1\nb 2\n")]:
        ann.ok(f"zg run -k --cache --param x={values} --shell 'echo {{x}} $ZG_CHUNK'", expected)
    for count, values in [(3, "7,7,7"), (1, "6,7,7"), (2, "7,5-7,7,7")]:
        runs.expect(count, f"zg run --cache --param x={values} --shell ': equal {{x}}; {RANDOM}'")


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
    # The name of its file is built at run time, so the file does not count.
    flaky = "--param x=1 --shell 'word=$(cat $(echo drow/bil/rav/ | rev)); echo $word; $word'"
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
