"""`--cache` and the files outside the workspace.

/data is shared, /scratch exists only on the workers, and /usr and /var are their operating system.
"""

import pytest

from lab import KINDS, Cluster, until
from lab.runs import RANDOM, Runs

pytestmark = pytest.mark.kinds("rootless", slow=["root"])

PLACES = ["/data", "/scratch"]


@pytest.fixture(scope="module")
def cluster(programs, kind):
    with Cluster(programs, workers=1, shared=["/data"], **KINDS[kind]) as cluster:
        yield cluster


@pytest.fixture
def worker(cluster):
    """Root's shell on the worker. All users may write to the files that it creates."""
    (machine,) = cluster.workers
    machine.root.profile = "umask 0; "
    yield machine.root
    machine.clear_data_dirs()


@pytest.mark.ci
def test_a_file_that_no_text_names_is_compared(ann, worker):
    worker.ok("for top in /data /scratch; do mkdir $top/days; echo 1 > $top/days/1.csv; done")
    ann.ok("echo '/data/days/* /scratch/days/*' | gzip > list.gz")
    ann.write({"sum.sh": f"cat $(zcat list.gz) | paste -s -d+; {RANDOM}"})
    runs = Runs(ann)

    for count, event, expected in [
        (1, "true", "1+1"),
        (0, "touch /data/other /scratch/other", "1+1"),
        (1, "echo 10 > /data/days/2.csv", "1+10+1"),
        (1, "echo 20 > /scratch/days/2.csv", "1+10+1+20"),
        (1, "echo 2 > /data/days/1.csv", "2+10+1+20"),
        (1, "rm /scratch/days/1.csv", "2+10+20"),
    ]:
        worker.ok(event)
        assert runs.compare(count, "zg run --cache -- sh sum.sh") == f"{expected}\n"


@pytest.mark.slow
@pytest.mark.needs("cc")
@pytest.mark.parametrize("top", PLACES)
def test_a_file_counts_however_the_program_finds_it(ann, worker, top):
    file = f"{top}/ref/g 1.fa"
    worker.ok(f"mkdir {top}/ref; echo \"REF='{file}'\" > {top}/site.env")
    ann.write(
        {
            "read.sh": f"cat '{file}'; {RANDOM}",
            "site.sh": f'. {top}/site.env; cat "$REF"; {RANDOM}',
            "read.c": f"int system(const char *); int main() {{ system(\"cat '{file}'\"); }}",
            "read.py": "import os; print(open(os.environ['LAB'] + '/ref/g 1.fa').read(), end='')",
        }
    )
    ann.ok("cc read.c -o binary; zg run --name copier -- cp read.sh made.sh")
    ways = [
        "-- sh read.sh",
        "-- sh site.sh",
        "--stdin read.sh -- sh",
        "--input job:copier/made.sh -- sh made.sh",
        f"--shell './binary; {RANDOM}'",
        f"--env LAB={top} --shell 'python3 read.py; {RANDOM}'",
        f"--param x=ref --env 'DIRECTORY={top}/{{x}}' --shell 'cat $DIRECTORY/g\\ 1.fa; {RANDOM}'",
    ]
    runs = Runs(ann)

    for count, event, expected in [
        (1, f"echo 1 > '{file}'", "1\n"),
        (0, f"touch {top}/log {top}/ref/other '{file}.fai'", "1\n"),
        (1, f"echo 2 > '{file}'", "2\n"),
    ]:
        worker.ok(event)
        for way in ways:
            assert runs.expect(count, f"zg run --cache {way}") == expected
    runs.explains(f"the worker's {file} changed")


@pytest.mark.slow
def test_programs_and_files_outside_the_project_count(ann, worker):
    ann.write({"../tools/bin/tool": f"#!/bin/sh\n{RANDOM}\n", "../common/module": "1\n"})
    ann.profile = "PATH=~/tools/bin:/scratch/first:/scratch/bin:$PATH; "
    worker.ok(
        "cd /scratch; mkdir -p index/deep bin; echo 1 > index/a; "
        "echo '#!/bin/sh' | tee bin/theirs bin/other; chmod +x bin/*"
    )
    files = "../common/module /scratch/later/x $(find /scratch/index -type f | sort)"
    script = f"tool; cat {files}; theirs"
    line = f"zg run --cache --shell '({script}) 2> /dev/null'"
    runs = Runs(ann)
    runs.compare(1, line)

    for name, shown in [
        ("index/deep/b", "index/deep"),
        ("bin/theirs", "bin/theirs"),
        ("first/theirs", "first"),
        ("later/x", "later"),
    ]:
        worker.ok(f"echo >> /scratch/bin/other; touch /scratch/bin/new-{name[0]}")
        runs.expect(0, line)
        path = f"/scratch/{name}"
        worker.ok(f"mkdir -p $(dirname {path}); echo 'echo {name}' >> {path}; chmod +x {path}")
        runs.compare(1, line)
        runs.explains(f"/scratch/{shown} ")

    for name in ["tools/bin/tool", "common/module"]:
        ann.ok(f"echo '#' >> ../{name}")
        runs.compare(1, line)
        runs.explains(f"{name} changed")


@pytest.mark.ci
def test_a_script_finds_what_is_new_on_the_worker(ann, worker):
    worker.ok("cd /scratch; mkdir bin v1; touch v1/genome.fa; ln -s v1/genome.fa ref")
    ann.profile = "PATH=/scratch/bin:$PATH; "
    script = "faster 2> /dev/null || echo plain; cat $(realpath /scratch/ref).fai 2> /dev/null"
    ann.write({"find.sh": f"#!/bin/sh\n{script}\ntrue\n"})

    for event, expected in [
        ("true", "plain\n"),
        ("echo 'echo fast' > bin/faster", "plain\n"),
        ("chmod +x bin/faster", "fast\n"),
        ("echo index > v1/genome.fa.fai", "fast\nindex\n"),
        ("chmod -x bin/faster", "plain\nindex\n"),
    ]:
        worker.ok(f"cd /scratch; {event}")
        ann.ok("zg run --cache -- ./find.sh", expected)


@pytest.mark.ci
def test_a_symlink_on_the_worker_counts_by_its_target(ann, worker):
    for version in ["1", "2"]:
        worker.ok(
            f"cd /scratch; echo {version} > v{version}; "
            f"touch -d @0 v{version}; ln -sfn v{version} current"
        )
        for options in ["-- cat /scratch/current", "--param f=/scratch/current -- cat {f}"]:
            ann.ok(f"zg run --cache {options}", f"{version}\n")


@pytest.mark.ci
@pytest.mark.parametrize(
    "options", ["", pytest.param("--param f=/scratch/changing", marks=pytest.mark.slow)]
)
def test_a_file_that_changes_during_a_run_is_read_again(ann, worker, options):
    worker.ok("echo old > /scratch/changing")

    with worker.machine.hold() as wait:
        ann.write({"read.sh": f"#!/bin/sh\ncat /scratch/changing; {wait}\n"})
        job = ann.ok(f"zg -q submit --cache {options} -- ./read.sh").strip()
        until("it has read the file", lambda: "old" in ann.run(f"zg logs {job}").output)
        worker.ok("echo newer > /scratch/changing")
    ann.ok(f"zg wait {job}")

    ann.ok(f"zg run --cache {options} -- ./read.sh", "newer\n")


@pytest.mark.slow
@pytest.mark.parametrize("top", PLACES)
def test_a_write_fails_the_chunk_even_if_the_program_ignores_the_error(ann, worker, top):
    worker.ok(f"cd {top}; mkdir d; echo 1 > d/old")
    state = f"find {top} -printf '%p %s %T@ %m\\n' | sort"
    before = worker.ok(state)

    for script, name in [
        ("echo 2 > $D/new", "new"),
        ("echo 2 >> $D/old", "old"),
        ("mkdir $D/new", "new"),
        ("rm $D/old", "old"),
        ("mv $D/old $D/new", "old"),
        ("ln -s old $D/new", "new"),
    ]:
        line = f"zg run --cache --env D={top}/d --shell '({script}) 2> /dev/null; true'"
        ann.fails(line, f"{top}/d/{name}", "--cache")

    line = f"zg run --cache --param d={top}/d --shell 'echo 2 > {{d}}/new; true'"
    ann.fails(line, f"wrote {top}/d/new", "leave out --cache")

    # The kernel itself refuses a write to a file that the row names, or below `--input`.
    ann.fails(f"zg run --cache --param f={top}/d/old -- touch {{f}}", "Read-only file system")
    if top == "/data":
        ann.fails("zg run --cache --input /data/d -- touch /data/d/new", "Read-only file system")
    assert worker.ok(state) == before

    ann.ok(f"zg run --writable {top}/d --shell 'echo 2 > {top}/d/new'")
    worker.ok(f"cat {top}/d/new", "2\n")


@pytest.mark.slow
@pytest.mark.parametrize("top", PLACES)
def test_an_immutable_database_is_read_without_a_write(ann, worker, top):
    script = "import sqlite3, sys; db = sqlite3.connect(sys.argv[1], uri=True)"
    tables = "pragma journal_mode=wal; create table t(x); insert into t values(7)"
    worker.ok(f"python3 -c '{script}; db.executescript(\"{tables}\"); db.close()' {top}/a.db")
    ann.write({"read.py": f"{script}; print(*db.execute('select x from t').fetchone())"})
    line = f"zg run --cache -- python3 read.py 'file:{top}/a.db?%s'"

    ann.fails(line % "mode=ro", f"wrote {top}/a.db-", "as immutable, or leave out --cache")
    ann.ok(line % "immutable=1", "7\n")


@pytest.mark.slow
@pytest.mark.parametrize("options", ["", "--input /data/made"])
def test_a_chunk_compares_what_the_chunk_that_it_follows_has_written(ann, worker, options):
    worker.ok("mkdir /data/made; echo old | tee /data/made/1 /data/made/2")
    child = f"--cache --array 1-2 {options} -- cat /data/made/2"
    ann.ok(f"zg run {child}", "old\nold\n")

    with worker.machine.hold() as wait:
        ann.write({"make.sh": f"test $1 = 1 && exit; {wait}; echo newer > /data/made/2"})
        ann.ok("zg submit --name maker --array 1-2 --cpus 0.1 -- sh make.sh {#}")
        ann.ok(f"zg submit --name child --after each:maker --cpus 0.1 {child}")
        until("the first is reused", lambda: "old" in ann.run("zg logs child.1").output)
    ann.ok("zg wait child")

    ann.ok("zg logs child.2", "newer\n")


@pytest.mark.slow
@pytest.mark.kinds("rootless", "root")
@pytest.mark.parametrize(
    "options",
    [
        "--input /data/ref/g.fa --input /data/index",
        "--no-input --input read.sh --param f=/data/ref/g.fa --param d=/data/index",
        "--param f=/data/ref/g.fa --input /data/index",
    ],
)
def test_a_named_path_counts_as_a_whole_and_a_file_with_its_siblings(ann, worker, options):
    worker.ok("cd /data; mkdir -p ref index/deep; echo 1 | tee ref/g.fa index/a")
    ann.write({"read.sh": f"cat /data/ref/g.fa /data/ref/g.fa.fai /data/index/a; {RANDOM}"})
    runs = Runs(ann)
    line = f"zg run --cache {options} -- sh read.sh"

    for count, event, shown in [
        (1, "true", None),
        (0, "touch log ref/other.fa", None),
        (1, "echo 2 > ref/g.fa", "ref/g.fa"),
        (1, "echo 3 > ref/g.fa.fai", "ref/g.fa.fai"),
        (1, "echo 4 > ref/g.fa.fai", "ref/g.fa.fai"),
        (1, "touch ref/g.dict", "ref/g.dict"),
        (1, "echo 5 > index/a", "index"),
        (1, "touch index/deep/unread", "index"),
    ]:
        worker.ok(f"cd /data; {event}")
        runs.compare(count, line)
        if shown:
            runs.explains(f"the worker's /data/{shown} changed")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("top", "row"),
    [("/data", "/data/%g.bam"), ("/data", "%g.bam"), ("/scratch", "/scratch/%g.bam")],
)
def test_of_hundreds_of_samples_only_the_changed_ones_run(ann, cluster, worker, top, row):
    # In so large a directory, an index must still be found.
    worker.ok(
        f"cd {top}; touch $(seq -f %g.bam 5000) $(seq -f %g.bam.bai 300); "
        "for n in $(seq 300); do head -c 256K /dev/urandom > $n.bam; done"
    )
    ann.ok(f"seq -f {row} 300 > ../rows")
    script = f"cd {top}; cat {{line}} {{line}}.bai | cksum; {RANDOM}"
    line = f"zg run -k --cache --each-line ../rows --shell '{script}'"
    runs = Runs(ann)

    def stored_bytes():
        return int(cluster.operator.ok("du -sb /var/lib/ziggurat/server/storage").split()[0])

    before = stored_bytes()
    runs.expect(300, line)
    worker.ok(f"cd {top}; echo 1 | tee -a $(seq -f %g.bam.bai 20) 21.bam 301.bam 302.bam")
    ann.ok(f"(seq -f {row} 301 301; seq -f {row} 300) > ../rows")
    output = runs.expect(22, line)

    sums = f"cd {top}; for n in 301 $(seq 300); do cat $n.bam $n.bam.bai | cksum; done"
    assert output == worker.ok(sums)
    assert stored_bytes() - before < 300 * (256 << 10) / 10


@pytest.mark.ci
@pytest.mark.kinds("rootless", slow=["root"])
def test_an_upgraded_tool_in_usr_local_runs_again(ann, worker):
    def install(version):
        script = f"#!/bin/sh\\necho {version}\\n{RANDOM}\\n"
        worker.ok(f"cd /usr/local/bin; printf '{script}' > tool; chmod +x tool")

    ann.write({"call.sh": "#!/bin/sh\ntool\n"})
    runs = Runs(ann)
    install(1)
    for count in [1, 0]:
        for command in ["tool", "/usr/local/bin/tool", "./call.sh"]:
            assert runs.expect(count, f"zg run --cache -- {command}") == "1\n"

    install(2)
    for command in ["tool", "/usr/local/bin/tool", "./call.sh"]:
        assert runs.compare(1, f"zg run --cache -- {command}") == "2\n"
        runs.explains("the worker's /usr/local/bin/tool changed")


@pytest.mark.ci
@pytest.mark.kinds("rootless", slow=["bare"])
def test_copy_mode_reuses_nothing(ann, worker):
    ann.write({"read.sh": "cat /data/unnamed"})
    for value in [1, 2]:
        worker.ok(f"echo {value} > /data/unnamed")
        assert ann.notes("zg run --cache --copy -- sh read.sh", "reuses nothing") == f"{value}\n"

    assert "copy mode cannot record" in ann.ok("zg explain last")
