"""Programs that were written for `ProcessPoolExecutor`, on workers that see none of the user's
files.

The programs are in `programs/`.

These tests keep `zg dev`, because some need its shared gateway, which listens on loopback.
test_process_pool.py runs the executor from another machine.
"""

import ast
import itertools
import json
import re
import shutil
from pathlib import Path

import pytest

from lab import (
    DevCluster,
    Machine,
    Person,
    copy_venv,
    make_venv,
    require_packages,
    require_root,
    until,
)

PROGRAMS = Path(__file__).with_name("programs")
PYTEST = ["pytest", "iniconfig", "packaging", "pluggy", "pygments"]
OURS = "from ziggurat import Executor"
# A project whose one call reads a file.
READER = {
    "a.py": (
        f"{OURS}\nprint(Executor(python='python3', input=['in']).submit(lambda: "
        "open('in').read()).result())"
    ),
    "in": "x",
}

home_numbers = itertools.count(1)


@pytest.fixture(scope="module")
def dev(programs):
    with Machine("dev", programs) as machine:
        yield DevCluster(machine, "--workers 5 --cpus 1")


@pytest.fixture(scope="module")
def laptop(programs, dev):
    """Shares its loopback with the cluster, which does not see its homes and its venv."""
    server = dev.operator.machine
    with Machine("laptop", programs, network_of=server, sees=[server]) as laptop:
        make_venv(laptop.directory / "venv", *PYTEST, "joblib", "numpy")
        yield laptop


@pytest.fixture(scope="module")
def full_venv(laptop):
    require_packages("ipykernel", "snakemake")
    return copy_venv(laptop.directory / "full-venv")


@pytest.fixture
def ann(request, dev, laptop):
    """A user with the programs and the venv. An indirect parameter names another Unix user."""
    user = getattr(request, "param", "ann")
    # The tests share the cache, so that the venv is hashed once.
    cache = f"/var/tmp/cache-of-{user}"
    ann = laptop.shell(f"{next(home_numbers)}/ann", user, Person, XDG_CACHE_HOME=cache)
    ann.variables["PYTHONDONTWRITEBYTECODE"] = "1"
    ann.activate(laptop.directory / "venv")
    shutil.copytree(PROGRAMS, ann.directory, dirs_exist_ok=True)
    ann.give(ann.directory)

    with dev.login("ann", ann).session(dev.operator):
        yield ann


def cases_in(program):
    """Lists the pytest cases of a program with their markers. Importing it needs a cluster."""
    cases = []
    for function in ast.parse((PROGRAMS / program).read_text()).body:
        if not getattr(function, "name", "").startswith("test_"):
            continue

        names = [function.name]
        marks = []
        for decorator in function.decorator_list:
            if isinstance(decorator, ast.Call):
                (ids,) = decorator.keywords
                names = [f"{function.name}[{name}]" for name in ast.literal_eval(ids.value)]
            else:
                marks.append(getattr(pytest.mark, decorator.attr))
        cases += [pytest.param(name, marks=marks) for name in names]
    return cases


@pytest.mark.slow
def test_the_tests_of_cpython_pass(ann):
    if ann.run("python3 -c 'import test.test_concurrent_futures'").code != 0:
        pytest.skip("needs the test suite of CPython")

    # Some of them allow only 5 s for a first result, and each executor scans the venv.
    ann.activate(make_venv(ann.machine.directory / "small-venv"))
    ann.notes("python cpython.py", "Ran 25 tests", "OK")


@pytest.mark.ci
@pytest.mark.parametrize("case", cases_in("behaviour.py"))
def test_behaviour(ann, case):
    ann.ok(
        f"python -m pytest -q -p no:cacheprovider --disable-plugin-autoload 'behaviour.py::{case}'"
    )


@pytest.mark.slow
def test_a_notebook_shows_its_progress_and_can_be_interrupted(ann, full_venv):
    ann.activate(full_venv)
    ann.write({"local.py": "def total(array, row): return float(array[row].sum())\n"})
    ann.ok("python notebook.py")


# The result of this call creates a file in the process that unpickles it.
UNPICKLER = f"""import os, sys
{OURS}
class Result:
    def __reduce__(self):
        return os.system, ("touch unpickled",)
Executor(project="primes", python="python3", node=sys.argv[1]).submit(Result).result()
"""


@pytest.mark.ci
def test_results_from_the_worker_of_another_account_are_not_trusted(programs):
    require_root()
    with Machine("market", programs) as machine:
        dev = DevCluster(machine, "--workers 1 --cpus 1")
        ann, bob = (
            dev.login(
                name, machine.shell(name, kind=Person, XDG_RUNTIME_DIR=str(machine.directory))
            )
            for name in ("ann", "bob")
        )
        for name, person in [("ann", ann), ("bob", bob)]:
            person.ok("zg invite worker")
            person.start(name, f"zg join worker.invitation --name {name}-pc --dir pc", "ready:")
        until("they are up", lambda: len(dev.operator.nodes("worker")) == 3)

        dev.operator.ok("zg ledger account issue ann '100 ZIG'")
        ann.ok("zg project add primes; zg project fund primes '50 ZIG' --pay '1 ZIG/cpu-hour'")
        bob.ok("zg node offer bob-pc --to ann/primes --price '1 ZIG/cpu-hour'")
        ann.ok("zg project admit primes bob/bob-pc --cpus 1")
        ann.activate(make_venv(machine.directory / "venv"))
        ann.write({"work/a.py": UNPICKLER})

        ann.fails(
            "cd work; python a.py bob/bob-pc",
            "bob-pc, a worker of bob. Its results are not unpickled",
        )
        ann.ok("test ! -e work/unpickled")
        for node in ("ann-pc", "worker1"):
            ann.ok(f"cd work; python a.py {node} && rm unpickled")

        # Nor does a shell on that worker get her live files.
        shell = "zg shell --project primes --node bob/bob-pc -- touch planted"
        ann.notes(f"cd work; {shell}", "gets only its inputs")
        ann.ok("test ! -e work/planted")

        # Nor does a download include a hook or a symlink to her files from there.
        planted = "mkdir .git; touch .git/config real; ln -s ~/.ssh/id key; ln -s real near"
        run = f"zg run --no-input --project primes --node bob/bob-pc --shell '{planted}'"
        ann.fails(f"{run} --get work", "only to a new directory")
        ann.fails(f"{run} --get bought", "left out bought/.git/config, bought/key")
        ann.ok("ls -A bought", "near\nreal\n")


# Runs the check that comes before the results of a chunk are unpickled.
CHECKER = """import sys
from ziggurat import Client, trust
job = Client().job(int(sys.argv[1]))
trust.check_worker(job, next(job.chunks())["node"])
"""


@pytest.mark.ci
def test_a_worker_that_has_left_is_trusted_only_if_no_seller_could_run_the_job(programs):
    require_root()
    with Machine("left", programs) as machine:
        dev = DevCluster(machine, "--workers 1 --cpus 1")
        ann, bob = (
            dev.login(
                name, machine.shell(name, kind=Person, XDG_RUNTIME_DIR=str(machine.directory))
            )
            for name in ("ann", "bob")
        )
        workers = []
        for name, person in [("ann", ann), ("bob", bob)]:
            person.ok("zg invite worker")
            join = f"zg join worker.invitation --name {name}-pc --dir pc"
            workers.append(person.start(name, join, "ready:"))
            dev.operator.ok(f"zg ledger account issue {name} '10 ZIG'")
        until("they are up", lambda: len(dev.operator.nodes("worker")) == 3)

        own = ann.ok("zg -q submit --node ann-pc --wait -- true").strip()
        bought = ann.ok("zg -q submit --no-input --hold -- true").strip()
        bob.ok("zg ledger market register bob --max-length 100 --price '0.0003 ZIG'")
        buy = "zg --json ledger market buy 90 '0.2 ZIG' --workers bob --redundancy 1"
        agreement = json.loads(ann.ok(buy))["result"]["address"]
        ann.ok(f"zg ledger market attach {agreement} {bought} && zg wait {bought}")

        for worker in workers:
            worker.terminate()
        until("they have left", lambda: "-pc" not in ann.ok("zg node list"))

        ann.activate(make_venv(machine.directory / "venv"))
        ann.write({"check.py": CHECKER})
        ann.ok(f"python check.py {own}")
        ann.fails(f"python check.py {bought}", "which has left", "They are not unpickled")


SHARER = f"""import os
{OURS}
data = os.urandom(10_000_000)
with Executor(2, python="python3") as executor:
    for _ in range(3):
        assert list(executor.map(len, [data] * 20)) == [len(data)] * 20
"""


@pytest.mark.ci
def test_equal_bytes_leave_the_laptop_once(start_cluster):
    cluster = start_cluster(workers=1, delay=0.02)
    ann = cluster.login("ann")
    ann.activate(make_venv(cluster.laptop.directory / "venv"))
    ann.write({"share.py": SHARER})

    with cluster.laptop.link.measure() as traffic:
        ann.ok("python share.py")

    assert 10_000_000 < traffic.bytes_up < 15_000_000


PATIENT = f"""import time
{OURS}
with Executor(2, python="python3") as executor:
    for number in executor.map(lambda number: time.sleep(0.1) or number, range(60)):
        print("result", number, flush=True)
"""


@pytest.mark.slow
def test_calls_continue_after_an_outage_of_the_only_server(start_cluster):
    cluster = start_cluster(workers=1)
    ann = cluster.login("ann")
    ann.activate(make_venv(cluster.laptop.directory / "venv"))
    ann.write({"wait.py": PATIENT})
    program = ann.start("wait", "python wait.py", "result")

    cluster.operator.ok("all=$(pgrep ^zg); kill -STOP $all; sleep 10; kill -CONT $all")

    assert program.wait(120) == 0, ann.log("wait")
    assert re.findall(r"result (\d+)", ann.log("wait")) == [str(it) for it in range(60)]


LATECOMER = f"""import os, time
{OURS}
with Executor(1, python="python3", idle_timeout=0.5) as executor:
    executor.submit(abs, -1).result()
    time.sleep(2)
    print("idle", flush=True)
    while not os.path.exists("go"):
        time.sleep(0.1)
    print("result", executor.submit(abs, -2).result())
"""


@pytest.mark.slow
def test_an_executor_warns_while_it_cannot_ask_for_a_process(start_cluster):
    cluster = start_cluster(workers=1)
    ann = cluster.login("ann")
    ann.activate(make_venv(cluster.laptop.directory / "venv"))
    ann.write({"late.py": f"import logging; logging.disable()\n{LATECOMER}"})
    program = ann.start("late", "python late.py", "idle")

    cluster.operator.ok("kill -STOP $(pgrep ^zg)")
    ann.write({"go": ""})
    until("it warns", lambda: "Trying again" in ann.log("late"), 120)
    cluster.operator.ok("kill -CONT $(pgrep ^zg)")

    assert program.wait(120) == 0 and "result 2" in ann.log("late"), ann.log("late")


HOG = f"""import time
{OURS}
with Executor(python="python3") as executor:
    for _ in executor.map(time.sleep, [0.5] * 2_000):
        print("result", flush=True)
"""


@pytest.mark.slow
def test_a_process_yields_to_another_account_after_a_minute(start_cluster):
    cluster = start_cluster(workers=1, cpus=1)
    ann, bob = cluster.login("ann"), cluster.login("bob")
    ann.activate(make_venv(cluster.laptop.directory / "venv"))
    ann.write({"hog.py": HOG})
    ann.start("hog", "python hog.py", "result")

    bob.ok("zg -q run -- echo turn", "turn\n")

    count = ann.log("hog").count("result")
    assert count > 60
    until("her calls go on", lambda: ann.log("hog").count("result") > count + 2)


@pytest.mark.ci
def test_zg_dev_is_found_without_a_login(dev):
    machine = dev.operator.machine
    owner = machine.shell(
        "owner", kind=Person, HOME="/nowhere", XDG_RUNTIME_DIR=str(machine.directory)
    )
    owner.activate(make_venv(machine.directory / "venv"))
    owner.write(READER)

    assert owner.ok("python a.py") == "x\n"


# Only the user who runs `zg dev` can read its directory.
@pytest.mark.ci
@pytest.mark.parametrize("ann", ["root"], indirect=True)
def test_the_cluster_is_found_or_its_absence_named(ann, dev):
    ann.write(READER)
    given = f"ZG_URL={dev.url} ZG_TOKEN={ann.ok('zg token add').strip()}"
    python = ann.ok("command -v python").strip()
    ann.ok(f"{given} python a.py", "x\n")

    ann.fails(f"PATH=/usr/bin {given} {python} a.py", "needs zg, which is not in PATH")
    ann.fails(f"HOME=/nowhere {given} python a.py", "needs zg, which does not use this cluster")
    ann.fails(f"PATH=/usr/bin {python} a.py", "put zg in PATH, or set ZG_URL")
    ann.fails("HOME=/nowhere python a.py", "zg up")

    # A home directory is not a project, so only what is allowed leaves it.
    ann.write(
        {
            "../mine.py": (
                "import os\ndef ls(): return [name for name in sorted(os.listdir()) if "
                "name[0].isalpha()]\n"
            ),
            "../b.py": f"import mine\n{OURS}\nprint(Executor().submit(mine.ls).result())",
        }
    )
    ann.ok("cd; zg allow mine.py > /dev/null; python b.py", "['b.py', 'mine.py', 'my project']\n")


@pytest.mark.slow
def test_snakemake_takes_the_project_along(ann, full_venv):
    ann.activate(full_venv)
    rules = (
        "import lib\nrule all:\n  input: 'data/in'\n  output: 'out/n'\n"
        "  run: open(output[0], 'w').write(lib.f(input[0]))\n"
    )
    ann.write(
        {
            "Snakefile": rules,
            "lib.py": "def f(path): return open(path).read() * 2\n",
            "data/in": "a",
            ".gitignore": "data/\n",
        }
    )
    ann.ok("python -m snakemake --executor ziggurat --jobs 1 && cat out/n", "aa")


@pytest.mark.slow
def test_ctrl_c_in_snakemake_cancels_a_job_that_was_just_accepted(ann, full_venv):
    ann.activate(full_venv)
    # `zg serve-files` follows each accepted job. A terminal signals the whole process group.
    zg = ann.ok("command -v zg").strip()
    ann.write(
        {
            "Snakefile": "rule slow:\n  output: 'never'\n  shell: 'sleep 1000'\n",
            "bin/zg": f'#!/bin/sh\ncase $* in *serve-files*) kill -INT 0; esac\nexec {zg} "$@"\n',
        }
    )

    ann.fails('PATH="$PWD/bin:$PATH" setsid -w python -m snakemake --executor ziggurat --jobs 1')

    job = ann.json("job info last", "job")
    assert job["name"] == "slow" and job["state"] in ("stopping", "canceled")


@pytest.mark.slow
def test_calls_run_without_a_sandbox_in_place(programs):
    with Machine("bare", programs) as machine:
        dev = DevCluster(machine, "--workers 1")
        dev.configure("worker1", "sandbox = false")
        person = dev.operator
        person.activate(make_venv(machine.directory / "venv"))
        call = "Executor().submit(os.mkdir, 'made').result()"
        person.write({"a.py": f"import os\n{OURS}\n{call}"})

        person.ok("python a.py && rmdir made")


@pytest.mark.slow
def test_a_call_outlasts_many_preemptions(ann, dev):
    program = f"""{OURS}
import os, sys
def work(wait):
    print("started", flush=True)
    os.system(wait)
    return "done"
print(Executor(1, preemptible=True, node="worker1").submit(work, sys.argv[1]).result())
"""
    ann.write({"a.py": program})

    with dev.operator.machine.hold() as wait:
        caller = ann.start("preempted", f"python -u a.py '{wait}'")
        for starts in range(1, 5):
            until("the call runs", lambda n=starts: ann.log("preempted").count("started") >= n)
            ann.ok("zg run --no-input --node worker1 -- true")

    assert caller.wait(120) == 0 and "done" in ann.log("preempted")
