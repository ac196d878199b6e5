"""Workers in both modes: the isolation of chunks, their limits, and the copies of their files."""

import itertools
import os
import shutil

import pytest

from lab import KINDS, REPOSITORY, require_root, stop, until
from programs import change

pytestmark = pytest.mark.kinds("rootless", slow=["root", "bare"])

MB = 1_000_000


@pytest.fixture
def first_project(ann):
    shutil.copytree(REPOSITORY / "examples/first-project", ann.directory, dirs_exist_ok=True)
    ann.give(ann.directory)


def worker_info(cluster):
    # A worker can run a job before the masters have learnt that it is ready.
    worker = until("a worker is up", lambda: cluster.operator.nodes("worker"))[0]
    return cluster.operator.json(f"node info {worker['id']}", "node")["machine"]


def missing_capabilities(cluster):
    """The first worker's missing capabilities, among those that depend on its kind."""
    reported = {missing["capability"] for missing in worker_info(cluster)["missing_capabilities"]}
    return reported & {"sandbox", "mount", "overlay"}


def files_below(directory):
    """The content and mode of each file, and the target of each symlink."""
    found = {}
    for path in directory.rglob("*"):
        name = str(path.relative_to(directory))
        if path.is_symlink():
            found[name] = os.readlink(path)
        elif path.is_file():
            found[name] = (path.read_bytes(), path.stat().st_mode)
    return found


@pytest.mark.kinds("rootless", ci=["root", "bare"])
def test_a_worker_loses_only_the_capabilities_that_it_is_denied(cluster):
    if "namespaces" in cluster.missing_capabilities:
        assert {"sandbox", "mount"} <= missing_capabilities(cluster)
    else:
        assert missing_capabilities(cluster) == set()


@pytest.mark.kinds("rootless", ci=["bare"], slow=["root"])
def test_a_changed_input_and_a_new_file_beside_inputs_come_back(ann, first_project):
    # Its `line.json` is an input of the next run.
    ann.ok("rm .*ignore; python3 train.py")

    ann.compare("python3 train.py --lr 0.1")
    ann.compare("python3 train.py --out data/new.json")


@pytest.mark.kinds("rootless", ci=["bare"], slow=["root"])
def test_inputs_are_real_files(ann, first_project):
    assert ann.compare("sh -c 'find data -type f | sort'")
    assert ann.compare("sh -c 'grep -rc , data | sort'")
    assert ann.compare("sh -c 'tar -c data/north.csv | tar -xO'")


@pytest.mark.kinds("rootless", ci=["bare"], slow=["root"])
def test_chunks_that_run_at_once_do_not_share_their_files(ann):
    ann.write({"cfg": "0\n"})
    ann.ok("zg run -k --param n=1-4 --shell 'echo {n} > cfg; sleep 1; cat cfg'", "1\n2\n3\n4\n")


@pytest.mark.ci
def test_each_chunk_gets_pristine_inputs_and_returns_only_its_own_changes(ann):
    ann.write({"a": "the first file\n", "dir/b": "the other file\n", "other/b": "a third\n"})
    ann.ok("ln -s a link; mkdir empty")
    shutil.copy(change.__file__, ann.directory)
    ann.give(ann.directory)
    command = "python3 -IS change.py"
    names = [function.__name__ for function in change.CHANGES]

    pristine = files_below(ann.directory)
    expected = {}
    for name in names:
        ann.ok(f"cp -a . ../{name} && cd ../{name} && {command} {name}")
        after = files_below(ann.home / name)
        expected[name] = {path: file for path, file in after.items() if pristine.get(path) != file}

    # Each change comes before each other one, so no change hides what another has left behind.
    rows = [name for pair in itertools.combinations(names, 2) for name in pair]
    ann.write({"../rows": "\n".join(rows)})
    ann.ok(
        f"zg run --each-line ../rows --input . --get ../got -- {command} {{line}}",
        ann.ok(f"{command} nothing") * len(rows),
    )

    for number, name in enumerate(rows, 1):
        count = rows[:number].count(name)
        got = ann.home / "got" / (f"line={name}~{count}" if count > 1 else f"line={name}")
        assert files_below(got) == expected[name], f"{number}: {name}"


@pytest.mark.kinds("rootless", ci=["bare"], slow=["root"])
def test_a_chunk_with_its_own_file_changes_no_file_of_another(ann):
    names = [f"{number:02}" for number in range(40)]
    ann.write({f"in/{name}.txt": f"{name}\n" for name in names} | {"header": "head\n"})
    script = "ls in | wc -l; cat header {file} > copy; cp copy {file}; echo > header"

    ann.ok(f"zg run --each-file 'in/*.txt' --get ../got --shell '{script}'", "40\n" * 40)

    for name in names:
        got = ann.home / f"got/in/{name}.txt"
        assert set(files_below(got)) == {"copy", "header", f"in/{name}.txt"}
        assert (got / f"in/{name}.txt").read_text() == f"head\n{name}\n"


@pytest.mark.kinds("rootless", ci=["bare"], slow=["root"])
def test_a_venv_in_the_project_runs_its_own_packages(ann):
    ann.ok("python3 -m venv --without-pip .venv")
    ann.ok("cd .venv/lib/*/site-packages && echo 'print(42)' > answer.py")
    ann.write({"job.py": "import answer\n"})

    assert ann.compare(".venv/bin/python job.py") == "42\n"
    ann.profile = ". .venv/bin/activate; "
    assert ann.compare("python job.py") == "42\n"


@pytest.mark.kinds("rootless", ci=["bare"], slow=["root"])
def test_an_editable_package_and_the_tools_of_a_venv_are_the_chunks_own(cluster, ann):
    ann.write({"src/answer.py": "print(2)\n", "job.py": "import answer\n"})
    ann.ok("python3 -m venv --without-pip .venv")
    ann.ok('cd .venv/lib/*/site-packages && echo "$OLDPWD/src" > editable.pth')
    ann.write({".venv/bin/tool": f"#!/bin/sh\nexec '{ann.directory}/.venv/bin/python' job.py\n"})
    ann.profile = ". .venv/bin/activate; "

    # The worker has another version of the project.
    source = f"'{ann.directory}/src'"
    cluster.workers[0].root.ok(f"mkdir -p {source} && echo 'print(1)' > {source}/answer.py")

    assert ann.compare("tool", "--node worker1") == "2\n"
    assert ann.compare("sh -c 'echo \"print(33)\" > src/answer.py; tool'") == "33\n"


@pytest.mark.slow
def test_a_path_in_an_earlier_result_never_leads_into_another_chunk(cluster, ann):
    ann.write({"data": ""})
    run = "zg run --node worker1 --input ."
    ann.ok(f"{run} --get . --shell 'pwd > configured'")

    build = 'cd "$(cat configured)" && echo {n} > data && sleep 1 && cat data'
    line = f"{run} -k --param n=1-2 --shell '{build}'"
    if "namespaces" in cluster.missing_capabilities:
        ann.fails(line, "2 of 2 chunks")
    else:
        ann.ok(line, "1\n2\n")


@pytest.mark.slow
def test_an_adapted_venv_is_no_result_where_stamps_prove_nothing(start_cluster):
    cluster = start_cluster(workers=0, **KINDS["bare"])
    machine = cluster.add_machine("worker1")
    machine.root.ok("for dir in /var/tmp /tmp /var/lib; do mount -t tmpfs none $dir; done")
    cluster.join(machine, "--dir /var/lib/worker")
    assert "local_disk" in {
        missing["capability"] for missing in worker_info(cluster)["missing_capabilities"]
    }

    ann = cluster.login("ann")
    ann.write({"job.py": "print(1)\n"})
    ann.ok("python3 -m venv --without-pip .venv")

    assert ann.compare(".venv/bin/python job.py") == "1\n"


@pytest.mark.ci
def test_a_program_that_outlives_its_worker_cannot_reach_a_later_job(start_cluster):
    cluster = start_cluster(workers=0, **KINDS["bare"])
    machine = cluster.add_machine("worker1")
    process = cluster.join(machine, "--cpus 1")
    ann = cluster.login("ann")
    haunt = "[ $ZG_ATTEMPT = 1 ] || exit 0\nwhile :; do echo ghost >> $PWD/data; sleep 0.1; done\n"
    ann.write({"data": "pristine\n", "haunt.sh": f"exec > /dev/null 2>&1\n{haunt}"})

    ann.ok("zg submit -- sh haunt.sh")
    orphan = until("it runs", lambda: machine.root.run("pgrep -of '^sh haunt.sh'").output.strip())

    # A stopped slot process cannot end its program when the worker dies.
    slot = machine.root.ok(f"ps -o ppid= {orphan}").strip()
    machine.root.ok(f"kill -STOP {slot}")
    process.kill()
    process.wait()
    machine.root.ok(f"kill -KILL {slot}")
    cluster.start_worker(machine, "--cpus 1")

    ann.ok("zg run --shell 'sleep 1; cat data'", "pristine\n")
    machine.root.ok(f"kill {orphan}")


@pytest.mark.kinds("rootless", ci=["bare"], slow=["root"])
def test_an_output_pattern_does_not_match_unchanged_inputs(ann):
    ann.write({"read.txt": "1\n", "changed.txt": "2\n"})

    ann.ok("zg run --output '*.txt' --get ../got --shell 'cat read.txt | tee changed.txt new.txt'")
    assert set(files_below(ann.home / "got")) == {"changed.txt", "new.txt"}

    ann.fails("zg run --output '*.txt' -- cat read.txt", "*.txt")


@pytest.mark.kinds("rootless", ci=["root", "bare"])
def test_no_chunk_finishes_with_an_input_that_another_has_changed(cluster, ann):
    ann.write({"data": "pristine\n"})
    read = 'cat data "$ZG_INPUT_DIR/data"'
    write = 'chmod u+w "$ZG_INPUT_DIR/data"; echo spoiled >> "$ZG_INPUT_DIR/data"'
    # Landlock would refuse the write.
    run = f"zg run --node worker1 --jobs 1 --writable {cluster.workers[0].directory}"

    ended = ann.run(f"{run} --array 1-4 --shell '{read}; [ $ZG_CHUNK = 2 ] || exit 0; {write}'")

    assert ended.code != 0, ended
    if "namespaces" in cluster.missing_capabilities:
        assert "3 of 4 chunks" in ended.error and "ZG_INPUT_DIR" in ended.error, ended
    else:
        assert "1 of 4 chunks" in ended.error and ended.output == "pristine\n" * 8, ended
    ann.ok(f"{run} --shell '{read}'", "pristine\n" * 2)


@pytest.mark.kinds("rootless", ci=["root"], slow=["bare"])
def test_a_program_has_no_capabilities(ann):
    ann.write({"data": ""})
    command = "grep -hE '^Cap(Inh|Prm|Eff|Amb)' data /proc/self/status | cut -f 2"

    ann.ok(f"zg run -- {command}", "0000000000000000\n" * 4)


@pytest.mark.kinds("rootless", ci=["root"], slow=["bare"])
def test_a_program_sees_a_mount_that_is_newer_than_the_worker(cluster, ann):
    root = cluster.workers[0].root
    ann.write({"data": ""})
    line = "zg run --node worker1 -- cat data /var/lib/late/file"
    root.ok("mkdir /var/lib/late; echo below > /var/lib/late/file")
    ann.ok(line, "below\n")

    root.ok("mount -t tmpfs late /var/lib/late; echo mounted > /var/lib/late/file")

    ann.ok(line, "mounted\n")


# The doctor would report the failures that other tests have caused on a worker.
@pytest.mark.own_cluster
@pytest.mark.kinds("rootless", ci=["bare"], slow=["root"])
def test_the_doctor_finds_a_worker_that_runs_jobs(cluster):
    cluster.operator.ok("zg doctor")


@pytest.mark.ci
@pytest.mark.kinds("root", "rootless")
def test_a_run_with_no_sandbox_has_real_files_and_setuid_programs(start_cluster, kind):
    cluster = start_cluster(workers=0, **KINDS[kind])
    machine = cluster.add_machine("worker1")
    process = cluster.join(machine, "--cpus 2")
    ann = cluster.login("ann")
    cluster.operator.ok("zg user set-operator ann")

    # Without a sandbox, a program has the user of the worker.
    if cluster.rootless:
        cluster.operator.ok(f"zg user set-unix-user ann ann:{ann.user_id}")
    else:
        cluster.operator.ok("zg user set-unix-user ann root:0")
        stop(process)
        machine.root.ok("sed -i '1i allow_root = true' /var/lib/ziggurat/worker/settings.toml")
        cluster.start_worker(machine, "--cpus 2")

    ann.write({"data/old": "old\n"})

    ann.compare("sh -c 'find data -type f; echo more | tee -a data/old data/new'", "--no-sandbox")
    ann.ok(
        "zg run --no-sandbox -k --param n=1-2 --shell 'echo {n} > data/old; sleep 1; cat data/old'",
        "1\n2\n",
    )

    ann.ok(
        """zg run --no-sandbox --input . --shell 'cat "$(realpath "$ZG_INPUT_DIR")"/data/new'""",
        "more\n",
    )

    if cluster.rootless:
        machine.root.ok("install -m 4755 /usr/bin/id /var/lib/id")
        ann.ok("zg run --no-sandbox -- /var/lib/id -u", "0\n")


@pytest.mark.slow
@pytest.mark.parametrize("missing_capabilities", [["pidfd"], ["pidfd", "namespaces"]], ids="+".join)
def test_a_program_below_a_shell_gets_sigterm_without_pidfd_open(
    start_cluster, missing_capabilities
):
    ann = start_cluster(workers=1, rootless=True, missing_capabilities=missing_capabilities).login(
        "ann"
    )
    ann.write({"save.sh": "trap 'echo saved; exit' TERM\nsleep 100 & wait\n"})

    ended = ann.run("zg run --time-limit 2s --grace 10s --shell 'sh save.sh; true'")

    assert ended.code != 0 and ended.output == "saved\n", ended


# On this disk, the worker allows 50 MiB for copies. Without FUSE, it needs one more for the job.
@pytest.mark.slow
@pytest.mark.needs("mkfs.ext4")
@pytest.mark.parametrize("missing, mebibytes", [("overlay", 32), ("namespaces", 20)])
def test_only_as_many_chunks_run_as_copies_fit_the_disk(start_cluster, missing, mebibytes):
    require_root()
    cluster = start_cluster(workers=0, rootless=True, missing_capabilities=[missing])
    machine = cluster.add_machine("worker1")
    machine.root.ok(
        "truncate -s 200M disk && mkfs.ext4 -q -m 0 disk && mkdir /var/lib/small && "
        "mount -o loop disk /var/lib/small && chmod 1777 /var/lib/small"
    )
    cluster.join(machine, "--cpus 2 --dir /var/lib/small/worker")
    ann = cluster.login("ann")
    ann.ok(f"head -c {mebibytes}M /dev/urandom > data")

    output = ann.ok("zg run --array 1-4 --shell 'date +%s.%N; sleep 1; wc -c < data; date +%s.%N'")

    words = [float(word) for word in output.split()]
    assert words[1::3] == [mebibytes << 20] * 4
    spans = sorted(zip(words[0::3], words[2::3]))
    assert all(end <= begin for (_, end), (begin, _) in itertools.pairwise(spans)), spans
    assert worker_info(cluster)["scratch"].startswith("/var/lib/small/")


@pytest.mark.ci
def test_a_users_worker_fetches_little_of_a_large_venv(start_cluster):
    cluster = start_cluster(workers=1, rootless=True, delay=0)
    ann = cluster.login("ann")
    ann.write({"job.py": "import json, sys\nprint(json.dumps(sys.prefix))\n"})
    ann.ok("python3 -m venv --without-pip .venv")
    ann.ok(
        "cd .venv/lib/*/site-packages; mkdir large; "
        "head -c 40M /dev/urandom | split -b 1M - large/library; "
        "head -c 10M /dev/urandom | split -b 10K -a 3 - large/module"
    )
    ann.activate(ann.directory / ".venv")

    with cluster.workers[0].link.measure() as traffic:
        ann.ok("zg run -- python job.py", ann.ok("python job.py"))

    assert traffic.bytes_down < 3 * MB


@pytest.mark.ci
def test_a_users_worker_has_its_mount_again_after_a_restart_and_a_crash(start_cluster):
    cluster = start_cluster(workers=0, rootless=True)
    machine = cluster.add_machine("worker1")
    process = cluster.join(machine)
    ann = cluster.login("ann")

    def check_mount(word):
        ann.write({"data": word})
        ann.ok("zg run -- cat data", word)
        assert missing_capabilities(cluster) == set()
        machine.owner.ok(f"ls {worker_info(cluster)['mount']}/job")

    check_mount("started")

    cluster.operator.ok("zg node restart --all --wait")
    check_mount("restarted")

    process.kill()
    process.wait()
    until("all its processes have ended", lambda: machine.root.run("pgrep -u ann").code == 1)
    cluster.start_worker(machine)
    check_mount("killed")


@pytest.mark.kinds("rootless", ci=["root", "bare"])
def test_a_program_reads_its_memory_limit_and_cannot_change_it(ann, cluster):
    if "namespaces" in cluster.missing_capabilities:
        ann.ok("zg run --mem 100MiB -- sh -c 'ulimit -Hm'", "102400\n")
        return

    script = """
        cd /sys/fs/cgroup; cd memory
        for name in memory.max memory.limit_in_bytes; do echo 1 > $name; cat $name; done
        find /sys/fs/cgroup ! -type l -writable
        find . -name cgroup.procs -type f | tail -n +2
    """
    offered = cluster.operator.nodes("worker")[0]["memory_bytes"]
    for option, limit in [("--mem 100MiB", 100 << 20), ("--mem 50MiB", 50 << 20), ("", offered)]:
        ann.ok(f"zg run {option} -- sh -c '{script}'", f"{limit}\n")


# It computes its usage as Ray does, in units of 100 MiB.
READS_USAGE = """import os, time
is_old = os.path.isdir("/sys/fs/cgroup/memory")
os.chdir("/sys/fs/cgroup/memory" if is_old else "/sys/fs/cgroup")
name, prefix = ("usage_in_bytes", "total_") if is_old else ("current", "")

def used():
    stat = dict(line.split() for line in open("memory.stat"))
    cache = int(stat[prefix + "active_file"]) + int(stat[prefix + "inactive_file"])
    return (int(open("memory." + name).read()) - cache) // (100 << 20)

assert used() <= 0
held = b"x" * (120 << 20)
while used() <= 0:
    time.sleep(0.1)
print(used())
"""


@pytest.mark.slow
@pytest.mark.parametrize("missing_capabilities", [(), ("cgroups",)])
def test_a_program_reads_its_own_usage_beside_its_limit(start_cluster, missing_capabilities):
    ann = start_cluster(workers=1, missing_capabilities=missing_capabilities).login("ann")
    ann.write({"usage.py": READS_USAGE})
    for option in ["--mem 300MiB", ""]:
        ann.ok(f"zg run {option} -- /usr/bin/python3 usage.py", "1\n")
