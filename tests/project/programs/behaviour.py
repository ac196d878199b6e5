"""What the executor does beyond a local pool: options, files, limits and its program's end."""

import atexit
import concurrent.futures
import contextlib
import functools
import importlib
import itertools
import multiprocessing
import os
import pty
import shutil
import signal
import sqlite3
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import numpy
import pytest
import ziggurat
from ziggurat import CallError, Client, Executor

client = Client()


def zg(*arguments):
    return subprocess.run(["zg", *arguments], capture_output=True, text=True, check=True).stdout


def until(is_true):
    end = time.monotonic() + 60
    while not is_true():
        assert time.monotonic() < end
        time.sleep(0.05)


def jobs_of(futures):
    return [job.info() for job in {future.job for future in futures}]


# A lambda is pickled whole, so the workers do not import this file.
process = lambda *_: (os.environ["ZG_JOB_NUMBER"], os.environ["ZG_CHUNK"])  # noqa: E731


@pytest.fixture(autouse=True)
def busy():
    """Other work takes two of the five slots."""
    job = client.submit(["sleep", "0.5"], array="1-100000", jobs=2, no_input=True, name="busy")
    yield
    job.cancel()


def test_processes_stay_and_run_their_initializer_once():
    def load():
        os.environ["LOADS"] = os.environ.get("LOADS", "") + "x"

    with Executor(2, initializer=load) as executor:
        seen = {
            result
            for _ in range(8)
            for result in executor.map(lambda _: (process(), os.environ["LOADS"]), range(1_000))
        }
    assert len(seen) <= 2 and {loads for _, loads in seen} == {"x"}


@pytest.mark.slow
def test_a_process_whose_calls_have_succeeded_finishes_its_chunk():
    for _ in range(20):
        with Executor(1) as executor:
            future = executor.submit(abs, 1)

        future.job.wait(60)
        assert future.job.info()["state"] == "finished"


def test_an_idle_process_leaves_and_a_later_one_has_the_same_code():
    Path("model.py").write_text("def f(): return 1")
    model = importlib.import_module("model")

    with Executor(1, idle_timeout=0.5) as executor:
        first = executor.submit(model.f)
        assert first.result() == 1
        Path("model.py").write_text("def f(): return 101")
        first.job.wait(60)

        second = executor.submit(model.f)
        assert second.result() == 1 and second.job != first.job
        executor.restart()
        assert executor.submit(model.f).result() == 101


@pytest.mark.slow
def test_a_process_is_asked_for_each_waiting_call():
    def waiting():
        return sum(job["chunks"]["total"] for job in client.jobs() if job["name"] == "abs")

    executor = Executor(100, gpus=1, wait_for_workers=True)
    futures = [executor.submit(abs, number) for number in range(30)]
    until(lambda: waiting() == 30)
    futures += [executor.submit(abs, number) for number in range(1_000)]
    until(lambda: waiting() == 100)
    executor.terminate_workers()


def test_a_long_call_prints_at_once_and_can_be_stopped_alone():
    def train(name):
        print("epoch 1")
        time.sleep(1000 if name == "long" else 4)
        return name

    with Executor(2) as executor:
        long, other = executor.submit(train, "long"), executor.submit(train, "other")
        until(lambda: long.log == other.log == "epoch 1\n")
        long.stop()

        assert isinstance(long.exception(30), concurrent.futures.CancelledError)
        assert (other.result(), other.log) == ("other", "epoch 1\n")
        assert executor.submit(abs, -1).result() == 1


@pytest.mark.slow
def test_slow_calls_after_fast_ones_are_spread():
    with Executor() as executor:
        ran_in = list(
            executor.map(lambda seconds: time.sleep(seconds) or process(), [0] * 8 + [0.6] * 16)
        )
    assert max(map(ran_in[8:].count, ran_in)) <= 8


def test_each_call_gets_its_own_copy_of_a_large_buffer():
    array, text = numpy.arange(1e6), os.urandom(2_000_000)
    with Executor() as executor:
        futures = [
            executor.submit(functools.partial(lambda i, a: a[i] + len(text), i), array)
            for i in range(100)
        ]
        assert [future.result() for future in futures] == [2e6 + i for i in range(100)]

        # A change between the sampled ends is noticed, and a call's own change stays in that call.
        array[500_000] = -1

        def change(a):
            return [a[500_000], a.fill(0)][0]

        assert list(executor.map(change, [array] * 30)) == [-1] * 30


def test_a_call_that_ends_its_process_reruns_no_neighbour():
    def run(number):
        print(number)
        return (
            os._exit(7)
            if number == 150
            else os.kill(os.getpid(), 9)
            if number == 250
            else 1 / (number - 5)
        )

    with Executor() as executor:
        futures = [executor.submit(run, number) for number in range(300)]
    errors = {
        number: str(future.exception())
        for number, future in enumerate(futures)
        if future.exception()
    }
    assert (
        list(errors) == [5, 150, 250] and "exit code 7" in errors[150] and "signal 9" in errors[250]
    )
    assert [future.log for future in futures] == [f"{number}\n" for number in range(300)]
    numbers = range(
        min(future.job.number for future in futures),
        max(future.job.number for future in futures) + 1,
    )
    # `shutdown` does not wait until the cluster has recorded the end of a chunk.
    for number in numbers:
        client.job(number).wait(60)
    assert sorted(
        int(word) for job in numbers for word in zg("job", "logs", str(job)).split()
    ) == list(range(300))
    explained = zg("job", "explain", str(futures[5].job.number))
    assert "ZeroDivisionError" in explained and futures[5].job.info()["name"] == "run"


def test_a_call_that_takes_too_much_memory_fails_alone():
    with Executor(mem="100MiB") as executor:
        futures = [
            executor.submit(
                lambda n: len(b"x" * n) and time.sleep(n / 4e8), 400_000_000 if i == 50 else 1
            )
            for i in range(99)
        ]
    assert [number for number, future in enumerate(futures) if future.exception()] == [50]
    assert "too much memory" in str(futures[50].exception())


@pytest.mark.slow
def test_retries_and_time_limits_apply_to_calls():
    with Executor(retries=2, time_limit="2s") as executor:
        failing = executor.submit(lambda: print("try") or 1 / 0)
        assert list(executor.map(time.sleep, [0] * 20 + [1.5] * 3)) == [None] * 23
    assert (type(failing.exception()), failing.log) == (ZeroDivisionError, "try\n" * 3)
    with Executor(time_limit=0.5) as executor, pytest.raises(CallError, match="longer than 0.5 s"):
        executor.submit(time.sleep, 100).result()


@pytest.mark.slow
def test_max_workers_limits_the_calls_at_a_time():
    with Executor(max_workers=2, max_tasks_per_child=1) as executor:
        spans = list(executor.map(lambda _: (time.time(), time.sleep(0.3), time.time()), range(8)))
    assert max(sum(begin <= moment < end for begin, _, end in spans) for moment, _, _ in spans) <= 2


def test_a_write_comes_back_or_fails(tmp_path):
    with open(".gitignore", "w") as ignore, open("old.log", "w") as old:
        ignore.write("*.log"), old.write("history")
    with Executor() as executor:
        write = executor.submit(lambda: open("old.log", "w").write("new"))
        assign = executor.submit(
            lambda mapped: mapped.fill(1), numpy.memmap(tmp_path / "m", mode="w+", shape=4)
        )
    assert write.result() == 3 and open("old.log").read() == "new"
    assert "read-only" in str(assign.exception())


@pytest.mark.slow
def test_a_call_cannot_map_a_database_that_the_program_has_open():
    def insert():
        with contextlib.closing(sqlite3.connect("open.db")) as database, database:
            database.execute("insert into rows values (1)")

    database = sqlite3.connect("open.db")
    database.executescript("pragma journal_mode = wal; create table rows (number)")
    with Executor(1) as executor:
        assert isinstance(executor.submit(insert).exception(), sqlite3.OperationalError)
        database.close()
        executor.submit(insert).result()
    assert sqlite3.connect("open.db").execute("select * from rows").fetchall() == [(1,)]


def test_the_program_and_a_running_call_see_each_others_files():
    def talk():
        Path("question").write_text("?")
        while not os.path.exists("answer"):
            time.sleep(0.05)
        return Path("answer").read_text(), os.environ["ZG_CHUNK"]

    with Executor(1) as executor:
        chunk = executor.submit(os.getenv, "ZG_CHUNK").result()
        (Path.home() / "unrelated").touch()
        future = executor.submit(talk)
        until(Path("question").exists)
        Path("draft").write_text("!")
        os.rename("draft", "answer")
        assert future.result() == ("!", chunk)


@pytest.mark.slow
def test_a_call_writes_only_what_may_be_written(capsys):
    for directory in (".git", "data", Path.home() / "other"):
        os.mkdir(directory)
    with Executor(1, input=["data"]) as executor:
        for path in (".git/config", "data/new", Path.home() / "other/new"):
            assert isinstance(executor.submit(Path(path).touch).exception(), OSError)
            assert not os.path.exists(path)
        until(lambda: "zg allow" in capsys.readouterr().err)

        zg("allow", Path.home() / "other")
        until(lambda: not executor.submit(Path(path).touch).exception())
    assert os.path.exists(path)


@pytest.mark.slow
def test_a_module_that_is_imported_late_has_the_code_of_the_start():
    def load(name):
        importlib.invalidate_caches()
        module = importlib.import_module(name)
        return module.VALUE, module.__file__

    Path("edited.py").write_text("VALUE = 'old'")
    with Executor(1) as executor:
        executor.submit(abs, 1).result()
        for name in ("edited", "made"):
            Path(f"{name}.py").write_text("VALUE = 'new'")
        assert list(executor.map(load, ["edited", "made"])) == [
            ("old", os.path.abspath("edited.py")),
            ("new", os.path.abspath("made.py")),
        ]


@pytest.mark.slow
def test_no_write_to_a_file_that_the_import_has_opened_is_lost():
    Path("script.py").write_text("""
import numpy, ziggurat
log, table = open("log", "a", buffering=1), open("table", "w", buffering=1)
mapped = numpy.memmap("numbers", numpy.uint8)

def append(): log.write(f"{mapped[0]}\\n")
def overwrite(): table.write("row\\n")
def assign(): mapped[0] = 1

if __name__ == "__main__":
    with ziggurat.Executor(1) as executor:
        print([bool(executor.submit(it).exception()) for it in (append, overwrite, assign)])
""")
    Path("numbers").write_bytes(b"\7")
    assert subprocess.check_output([sys.executable, "script.py"]) == b"[False, True, True]\n"
    assert Path("log").read_text() == "7\n"


@pytest.mark.slow
def test_calls_share_a_cache_of_joblib():
    import joblib

    def square(number):
        time.sleep(2)
        return joblib.Memory("cache", verbose=0).cache(numpy.square)(number)

    with Executor(3) as executor:
        assert list(executor.map(square, range(3))) == [0, 1, 4]


@pytest.mark.slow
def test_rows_in_one_database_are_all_there():
    def insert(number):
        with sqlite3.connect("rows.db", timeout=60) as database:
            database.execute("insert into rows values (?)", [number])
        time.sleep(0.1)

    sqlite3.connect("rows.db").execute("create table rows (number)").connection.close()
    with Executor(3) as executor:
        list(executor.map(insert, range(40)))
    rows = sqlite3.connect("rows.db").execute("select * from rows order by number").fetchall()
    assert rows == [(it,) for it in range(40)]


@pytest.mark.slow
def test_a_write_to_the_temporary_directory_of_the_program_raises():
    with Executor() as executor, pytest.raises(FileNotFoundError):
        executor.submit(Path(tempfile.mkdtemp(dir="/tmp"), "result").touch).result()


@pytest.mark.slow
def test_a_file_that_stays_open_gets_its_last_bytes_at_the_end():
    def write(line):
        if not hasattr(sys, "journal"):
            sys.journal = open("journal", "w", buffering=1)
            atexit.register(sys.journal.write, "end\n")
        sys.journal.write(line)

    with Executor(1) as executor:
        for count in (1, 2):
            executor.submit(write, "line\n").result()
            assert Path("journal").read_text() == "line\n" * count
    assert Path("journal").read_text() == "line\nline\nend\n"


@pytest.mark.slow
def test_shutdown_names_a_program_that_outlives_its_process():
    with pytest.raises(CallError, match="'sleep'.* still running"), Executor(1) as executor:
        executor.submit(os.system, "setsid -f sleep 1000").result()


@pytest.mark.slow
def test_programs_that_wait_for_their_process_end_with_it():
    def start():
        terminal, other_end = pty.openpty()
        sys.kept = [
            subprocess.Popen(["cat"], stdin=other_end, stderr=subprocess.DEVNULL),
            subprocess.Popen(["yes"], stdout=subprocess.PIPE),
            subprocess.Popen("sleep 1; echo; echo 1 > talked", shell=True, stdout=subprocess.PIPE),
            os.popen("sort > sorted", "w"),
        ]
        sys.kept[-1].write("b\na\n")

    with Executor(1, initializer=os.system, initargs=["(sleep 1000; :) &"]) as executor:
        executor.submit(start).result()

    assert Path("sorted").read_text() == "a\nb\n" and Path("talked").read_text() == "1\n"


@pytest.mark.slow
def test_shutdown_raises_if_a_process_dies_before_a_child_of_its_fork_server():
    def start():
        multiprocessing.get_context("forkserver").Process(target=time.sleep, args=[20]).start()

    with pytest.raises(CallError, match="left running"), Executor(1) as executor:
        executor.submit(start).result()
        assert executor.submit(os._exit, 1).exception()


@pytest.mark.slow
def test_shutdown_raises_if_a_process_dies_before_the_program_of_an_earlier_call():
    with pytest.raises(CallError, match="left running"), Executor(1) as executor:
        executor.submit(abs, 1).result()
        executor.submit(os.system, "(sleep 20; echo late > late) &").result()
        assert executor.submit(os._exit, 1).exception()


@pytest.mark.slow
def test_helpers_and_programs_that_have_ended_are_no_loss():
    import joblib

    def use_joblib():
        return joblib.Parallel(2)(joblib.delayed(abs)(number) for number in range(2))

    with Executor(1, initializer=os.system, initargs=["sleep 1000 &"]) as executor:
        executor.submit(os.system, "(sleep 0.5; echo late > late) &").result()
        executor.submit(time.sleep, 2).result()
        assert executor.submit(use_joblib).result() == [0, 1]
        assert executor.submit(os._exit, 1).exception()

    assert Path("late").read_text() == "late\n"


@pytest.mark.slow
def test_explain_counts_the_failed_calls_of_a_process():
    with Executor(1) as executor:
        futures = [executor.submit(divmod, 1, number) for number in range(3)]
    job = futures[0].job
    job.wait(60)

    assert "1 of 3 calls failed: ZeroDivisionError" in zg("job", "explain", str(job.number))


@pytest.mark.slow
def test_a_generator_that_is_sent_as_a_global_warns():
    program = """
import random, types, ziggurat
rng = random.Random()
model = types.SimpleNamespace(parts=[random.Random()])
with ziggurat.Executor(1) as executor:
    executor.submit(lambda own=random.Random(): (rng.random(), len(model.parts))).result()
"""
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, check=True)
    for place in (b"'rng'", b"'model'", b"the defaults of '<lambda>'"):
        assert b"the random number generator in " + place in ended.stderr


def test_odd_exceptions_and_a_buffer_behave_as_in_the_standard_pool():
    class Empty(Exception):
        def __len__(self):
            return 0

    class Leaving:
        def __reduce__(self):
            sys.exit(3)

    def fail():
        raise Empty

    with Executor() as executor:
        with pytest.raises(Empty):
            executor.submit(fail).result()
        assert isinstance(executor.submit(abs, Leaving()).exception(), SystemExit)

        numbers = itertools.count()
        results = executor.map(abs, numbers, buffersize=4)
        assert list(itertools.islice(results, 10)) == list(range(10)) and next(numbers) < 16


def test_the_options_of_joblib_work_or_are_refused():
    import joblib

    importlib.import_module("ziggurat.joblib")

    calls = [joblib.delayed(os.getenv)("MARK")] * 4
    mark = lambda value: os.environ.update(MARK=value)  # noqa: E731
    parallel = joblib.Parallel(2, backend="ziggurat", initializer=mark, initargs=["set"])
    assert parallel(calls) == ["set"] * 4

    with pytest.raises((TypeError, ValueError), match="mmap_mode"):
        joblib.Parallel(2, backend="ziggurat", mmap_mode="r+")(calls)


def test_spawned_calls_outlive_their_program():
    program = (
        "import time, ziggurat\n"
        "ziggurat.spawn(lambda n: time.sleep(1) or {'square': n * n}, range(6), name='sweep')"
    )
    subprocess.run([sys.executable, "-c", program], check=True)
    assert ziggurat.job("sweep").results() == [{"square": n * n} for n in range(6)]

    rows = ziggurat.job("sweep").table()
    assert [(row["item"], row["value.square"]) for row in rows] == [(n, n * n) for n in range(6)]

    job = ziggurat.spawn(lambda n: 1 / n, [1, 0])
    with pytest.raises(ZeroDivisionError):
        job.results()
    value, error = job.results(return_exceptions=True)
    assert value == 1 and isinstance(error, ZeroDivisionError)
    assert job.table()[1]["last_line"].startswith("ZeroDivisionError")


def test_a_study_grows_from_python():
    def submit(values, **options):
        command = ["sh", "-c", "date +%N"]
        job = ziggurat.Client().submit(command, name="grows", param=f"x={values}", **options)
        job.wait()
        return job

    first = submit("1,2", resume=True).table()
    second = submit("2,3", resume=True)
    assert second.table()[0]["last_line"] == first[1]["last_line"]
    assert [row["left_out"] for row in second.table(study=True)] == [True, False, False]

    with pytest.raises(ziggurat.ZigguratError, match="RATE"):
        submit("2", resume=True, env={"RATE": "1"})
    assert submit("2", resume=second, env={"RATE": "1"}, keep_results=True).log() == second.log()
    assert submit("4", cache=True).log() == submit("4", cache=True).log()


def test_a_canceled_call_never_runs():
    with Executor(max_workers=1) as executor:
        first, second = executor.submit(time.sleep, 1), executor.submit(print, "ran")
        assert second.cancel() and not first.cancel()
        assert concurrent.futures.wait([second], timeout=0).done == {second}
    assert second.job is None


@pytest.mark.slow
@pytest.mark.parametrize(
    "options, cause",
    [
        ({"initializer": lambda: 1 / 0}, "ZeroDivisionError"),
        ({"cpu": 2}, "cpu"),
        ({"python": "/no/python"}, "/no/python"),
        ({"input": ["none"]}, "none"),
    ],
    ids=["initializer", "option", "python", "input"],
)
def test_any_other_error_breaks_the_executor(options, cause):
    executor = Executor(**options)
    with pytest.raises(concurrent.futures.BrokenExecutor, match=cause):
        list(executor.map(abs, range(100)))
    with pytest.raises(concurrent.futures.BrokenExecutor, match=cause):
        executor.submit(abs, 1)
    executor.shutdown()


WAIT = "list(executor.map(time.sleep, [1000] * 1000))"


@pytest.mark.parametrize(
    "body, number",
    [
        (f"with executor: {WAIT}", signal.SIGINT),
        ("with executor: executor.submit(time.sleep, 1000)", signal.SIGINT),
        ("executor.submit(time.sleep, 1000)", signal.SIGINT),
        (WAIT, signal.SIGINT),
        (WAIT, signal.SIGTERM),
        (WAIT, signal.SIGHUP),
        ("with executor: executor.submit(time.sleep, 1000); input()", None),
        (WAIT, signal.SIGKILL),
    ],
    ids=["with-map", "with-submit", "submit", "map", "sigterm", "sighup", "exception", "sigkill"],
)
def test_work_ends_with_its_program(body, number):
    def live():
        return [job for job in client.jobs() if job["name"] == "sleep"]

    program = f"import time, ziggurat\nexecutor = ziggurat.Executor()\n{body}"
    child = subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE)
    until(lambda: any(job["chunks"]["running"] for job in live()))
    child.send_signal(number) if number else child.stdin.close()
    child.wait(30)
    until(lambda: live() == [])


@pytest.mark.slow
def test_an_accepted_job_is_returned_if_zg_serve_files_fails(tmp_path, monkeypatch, caplog):
    # `zg serve-files` follows each accepted job.
    wrapper = tmp_path / "zg"
    wrapper.write_text(
        "#!/bin/sh\ncase $* in *serve-files*) echo no room >&2; exit 1; esac\n"
        f'exec {shutil.which("zg")} "$@"\n'
    )
    wrapper.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)

    job = Client().submit(["sleep", "1000"])

    assert f"job {job.number} may wait for files" in caplog.text
    assert "no room" in caplog.text and "zg serve-files" in caplog.text
    job.cancel()
