"""What the executor does beyond a local pool: batches, options, outages and its program's end."""

import concurrent.futures
import functools
import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from urllib.parse import urlsplit

import numpy
import pytest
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


def test_short_calls_share_a_few_processes_although_the_cluster_is_full():
    client.submit(["sleep", "2"], array="1-5", no_input=True)
    with Executor() as executor:
        assert len(set(executor.map(process, range(10_000)))) < 40


def test_slow_calls_after_fast_ones_are_spread():
    with Executor() as executor:
        ran_in = list(
            executor.map(lambda seconds: time.sleep(seconds) or process(), [0] * 8 + [0.6] * 16)
        )
    assert max(map(ran_in[8:].count, ran_in)) <= 3


def test_repeated_submits_are_batched_and_store_a_large_buffer_once():
    array, text = numpy.arange(1e6), os.urandom(2_000_000)
    with Executor() as executor:
        futures = [
            executor.submit(functools.partial(lambda i, a: a[i] + len(text), i), array)
            for i in range(100)
        ]
        assert [future.result() for future in futures] == [2e6 + i for i in range(100)]
        inputs = {
            word
            for job in jobs_of(futures)
            for word in job["spec"]["input"]
            if ":.ziggurat/" in word
        }
        assert len([word for word in inputs if not word.endswith(("/code", "/calls"))]) == 2
        assert len(jobs_of(futures)) < 20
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
    assert sorted(
        int(word) for job in numbers for word in zg("job", "logs", str(job)).split()
    ) == list(range(300))
    explained = zg("job", "explain", str(futures[5].job.number))
    assert "calls failed: ZeroDivisionError" in explained and futures[5].job.info()["name"] == "run"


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


def test_retries_and_time_limits_apply_to_calls():
    with Executor(retries=2, time_limit="2s") as executor:
        failing = executor.submit(lambda: print("try") or 1 / 0)
        assert list(executor.map(time.sleep, [0] * 20 + [1.5] * 3)) == [None] * 23
    assert (type(failing.exception()), failing.log) == (ZeroDivisionError, "try\n" * 3)
    with Executor(time_limit=0.5) as executor, pytest.raises(CallError, match="longer than 0.5 s"):
        executor.submit(time.sleep, 100).result()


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


def test_a_canceled_call_never_runs():
    with Executor(max_workers=1) as executor:
        first, second = executor.submit(time.sleep, 1), executor.submit(print, "ran")
        assert second.cancel() and not first.cancel()
        assert concurrent.futures.wait([second], timeout=0).done == {second}
    assert second.job is None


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


class Relay:
    """Forwards connections to the gateway while it is up."""

    def __init__(self, url):
        self.to, self.is_up = (urlsplit(url).hostname, urlsplit(url).port), True
        self.listener = socket.create_server(("127.0.0.1", 0))
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            pair = [self.listener.accept()[0], socket.create_connection(self.to)]
            for ends in (pair, pair[::-1]):
                threading.Thread(target=self.copy, args=ends, daemon=True).start()

    def copy(self, source, target):
        try:
            while (data := source.recv(1 << 16)) and self.is_up:
                target.sendall(data)
            for end in (source, target):
                end.shutdown(socket.SHUT_RDWR)
        except OSError:
            pass


def test_an_outage_is_survived_with_a_warning(caplog):
    relay = Relay(os.environ["GATEWAY"])
    url = f"http://127.0.0.1:{relay.listener.getsockname()[1]}"
    with Executor(client=Client(url, os.environ["GATEWAY_TOKEN"])) as executor:
        results = executor.map(lambda n: time.sleep(0.1) or n, range(60))
        assert next(results) == 0
        relay.is_up = False
        time.sleep(10)
        relay.is_up = True
        assert list(results) == list(range(1, 60))
    assert "Trying again" in caplog.text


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
    if number == signal.SIGKILL:
        assert 0 < sum(job["chunks"]["total"] for job in live()) <= 15
        # The cluster may still be taking a job that was sent just before the kill.
        time.sleep(2)
        zg("job", "cancel", ",".join(str(job["number"]) for job in live()))

    assert {job["state"] for job in live()} <= {"stopping"}
    until(lambda: live() == [])


def before_zg_answer(line, folder, monkeypatch):
    """Runs a line of shell at the start of `zg answer`, which follows each accepted job."""
    wrapper = folder / "zg"
    wrapper.write_text(
        f'#!/bin/sh\ncase $* in *" answer"*) {line}; esac\nexec {shutil.which("zg")} "$@"\n'
    )
    wrapper.chmod(0o755)
    monkeypatch.setenv("PATH", str(folder), prepend=os.pathsep)


def test_ctrl_c_cancels_a_job_that_was_just_accepted(tmp_path, monkeypatch):
    # A terminal and Jupyter signal the whole process group.
    before_zg_answer("kill -INT 0", tmp_path, monkeypatch)
    program = f"import time, ziggurat\nwith ziggurat.Executor() as executor: {WAIT}"

    child = subprocess.run([sys.executable, "-c", program], start_new_session=True, timeout=60)

    assert child.returncode == -signal.SIGINT
    newest = next(job for job in client.jobs(all=True) if job["name"] != "busy")
    assert newest["name"] == "sleep" and newest["state"] in ("stopping", "canceled")


def test_an_accepted_job_is_returned_if_zg_answer_fails(tmp_path, monkeypatch, caplog):
    before_zg_answer("echo no room >&2; exit 1", tmp_path, monkeypatch)

    job = Client().submit(["sleep", "1000"])

    assert f"job {job.number} may wait for files" in caplog.text
    assert "no room" in caplog.text and "zg answer" in caplog.text
    job.cancel()
