"""Streams while their relay, the leader or their worker dies."""

import hashlib
import os
import signal
from subprocess import PIPE

import pytest

from lab import Cluster, CommandFailed, make_venv, until

PIECE_SIZE = 1 << 20
KILL_NODES = "kill -KILL $(pgrep ^zg)"


@pytest.fixture(scope="module")
def cluster(programs):
    with Cluster(programs) as cluster:
        cluster.add_servers(2)
        yield cluster


def kill_each_server(cluster):
    """Kills one server after the other, with its master and storage. Yields while each is down.

    So the relay and the leader are among them.
    """
    for machine in cluster.servers:
        machine.root.run(KILL_NODES)
        cluster.servers[machine].wait()
        yield

        line = "zg server init" if machine is cluster.server else "zg join server.invitation"
        cluster.servers[machine] = machine.root.start("server", line, "ready:")
        until(
            "it is back",
            lambda: len(cluster.operator.nodes("storage")) == 3,
            ignoring=CommandFailed,
        )


@pytest.mark.slow
def test_a_gigabyte_arrives_unchanged_while_its_relay_is_killed(cluster, ann):
    client = ann.spawn("exec zg -q run -- sha256sum", stdin=PIPE, stdout=PIPE)
    digest, noise = hashlib.sha256(), os.urandom(2 * PIECE_SIZE)

    def send(count):
        for _ in range(count):
            start = int.from_bytes(digest.digest()[:2], "big")
            piece = noise[start : start + PIECE_SIZE]
            digest.update(piece)
            client.stdin.write(piece)

    send(250)
    for _ in kill_each_server(cluster):
        send(250)

    output, _ = client.communicate(timeout=120)
    assert (client.returncode, output.decode()) == (0, f"{digest.hexdigest()}  -\n")


SWEEP = """import os, time
from ziggurat import Executor

def square(number):
    time.sleep(0.02)
    with open(f"out/{number}", "w") as file:
        file.write(str(number))
    return number * number

if __name__ == "__main__":
    os.mkdir("out")
    with Executor(4) as executor:
        count = 0
        while not os.path.exists("../enough"):
            numbers = range(count, count + 100)
            assert list(executor.map(square, numbers)) == [it * it for it in numbers]
            count += 100
            print("round", flush=True)
    assert {it: open(f"out/{it}").read() for it in os.listdir("out")} == {
        str(it): str(it) for it in range(count)
    }
"""


@pytest.mark.ci
def test_calls_and_their_files_survive_the_loss_of_servers_and_of_a_worker(cluster, ann):
    ann.activate(make_venv(cluster.laptop.directory / "venv"))
    ann.write({"sweep.py": SWEEP})
    program = ann.start("sweep", "python sweep.py", "round")

    def see_progress():
        rounds = ann.log("sweep").count("round")
        until("it goes on", lambda: program.poll() or ann.log("sweep").count("round") > rounds + 1)

    for _ in kill_each_server(cluster):
        see_progress()
    cluster.workers[0].root.run(KILL_NODES)
    see_progress()

    ann.write({"../enough": ""})
    assert program.wait(120) == 0, ann.log("sweep")


@pytest.mark.slow
def test_a_file_is_sent_after_the_loss_of_the_only_server_known_at_the_submit(start_cluster):
    cluster = start_cluster(workers=1)
    ann = cluster.login("ann")
    ann.write({"../data/late": "sent\n", "job.sh": "cat ~/data/late"})
    job = ann.ok("zg -q submit --hold -- sh job.sh").strip()

    cluster.add_servers(2)
    ann.ok("zg node list; zg allow ~/data")
    until("the files are copied", lambda: cluster.operator.run("zg doctor").code == 0)
    cluster.server.root.run(KILL_NODES)

    ann.ok(f"zg job release {job} && zg wait {job}")
    ann.ok(f"zg logs {job}", "sent\n")


WRITER = """import fcntl, os, time
fcntl.flock(log := open("log", "a", buffering=1), fcntl.LOCK_EX)
print("writing", flush=True)
for number in range(10**9):
    log.write(f"{number}\\n")
    if not os.path.exists("log"):
        print("a wrong answer", flush=True)
    if os.path.exists("enough"):
        break
"""


@pytest.mark.slow
def test_no_write_of_a_shell_is_lost_or_repeated_while_its_relay_is_killed(start_cluster):
    cluster = start_cluster(workers=1, rootless=True)
    cluster.add_servers(2)
    ann = cluster.login("ann")
    ann.write({"write.py": WRITER})
    client = ann.start("write", "zg shell -- python3 write.py", "writing")

    log = ann.directory / "log"
    for _ in kill_each_server(cluster):
        size = log.stat().st_size
        until("it goes on", lambda size=size: log.stat().st_size > size + 1_000)
    ann.write({"enough": ""})
    assert client.wait(60) == 0 and "wrong" not in ann.log("write"), ann.log("write")
    numbers = log.read_text().split()
    assert numbers == [str(it) for it in range(len(numbers))]


@pytest.mark.ci
def test_a_program_waits_for_its_client_and_is_killed_before_it_gets_a_wrong_answer(start_cluster):
    cluster = start_cluster(workers=1)
    settings = "/var/lib/ziggurat/worker/settings.toml"
    cluster.workers[0].root.ok(f"sed -i '1i client_timeout_ms = 8000' {settings}")
    cluster.operator.ok("zg node restart worker1 --wait")
    ann = cluster.login("ann")
    ann.write({"write.py": WRITER})
    client = ann.start("write", "zg shell -- python3 write.py", "writing")

    client.send_signal(signal.SIGSTOP)
    ann.ok("sleep 3")
    log = ann.directory / "log"
    size = log.stat().st_size
    client.send_signal(signal.SIGCONT)
    until("it goes on", lambda: log.stat().st_size > size + 1_000)

    client.kill()
    ann.ok("flock log true")
    ann.fails("zg wait last")
    ann.ok("zg logs last --stdout", "writing\n")
    errors = ann.ok("zg logs last --stderr")
    assert "no longer served" in errors and "Traceback" not in errors, errors
    cluster.workers[0].root.fails("pgrep -f write.p[y]")
