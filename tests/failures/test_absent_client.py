"""Clients that lose their network, or are stopped as by a closed lid."""

import time
from contextlib import contextmanager
from subprocess import PIPE

import pytest

from lab import Tmux, make_venv, until

# Longer than each timeout of a request, of a connection, and of a run that waits for a file.
ABSENCE_SECONDS = 80
GATE = "until [ -e /opt/go ]; do sleep 0.2; done"
PROGRAMS = {
    "work.sh": f"echo before; {GATE}; echo after | tee $1\n",
    "echo.py": (
        "import socket\nserver = socket.create_server(('localhost', 8126))\nprint('listening')\n"
        "with server.accept()[0].makefile('rwb', 0) as peer:\n"
        "    for line in peer: peer.write(line)\n"
    ),
    "talk.py": (
        "import socket, sys\npeer = socket.create_connection(('localhost', 8126))\n"
        "for line in sys.stdin.buffer:\n"
        "    peer.sendall(line); print(peer.recv(99).decode(), end='', flush=True)\n"
    ),
    "call.py": (
        "import os, ziggurat\nwith ziggurat.Executor(1, cpus=0.1) as executor:\n"
        "    call = executor.submit(os.system, 'sh work.sh called')\n"
        "    print('submitted', flush=True)\n    assert call.result() == 0\n"
        "    assert executor.submit(abs, -1).result() == 1\n"
    ),
    "wait.py": (
        "import ziggurat\njob = ziggurat.Client().job('other')\nprint('waiting', flush=True)\n"
        "assert job.wait()['exit'] == 0\n"
    ),
    "../data/late": "sent late\n",
}


@contextmanager
def without_network(site):
    site.laptop.root.ok("ip link set eth0 down")
    yield
    site.laptop.root.ok("ip link set eth0 up")


@contextmanager
def stopped(site):
    # tmux would continue its shell, and the shell would take the terminal from a stopped zg.
    processes = site.laptop.root.ok("pgrep -u ann '^(zg|exe|ssh|python)'").split()
    site.laptop.root.run(f"kill -STOP {' '.join(processes)}")
    yield
    site.laptop.root.run(f"kill -CONT {' '.join(processes)}")


def send(process, line):
    process.stdin.write(line)
    process.stdin.flush()


@pytest.mark.slow
@pytest.mark.needs("tmux")
@pytest.mark.parametrize("only_ssh", [False, True], ids=["direct", "ssh"])
@pytest.mark.parametrize("absence", [without_network, stopped])
def test_every_client_continues_after_an_absence(start_site, absence, only_ssh):
    site = start_site(1, only_ssh=only_ssh)
    ann = site.ann
    ann.activate(make_venv(site.laptop.directory / "venv"))
    ann.write(PROGRAMS)
    ann.ok("zg up h1 && zg allow ~/data && zg slurm ~/bin")
    ann.ok("zg submit --cpus 0.1 --name other -- sh work.sh other")

    def start(name, line, ready=None, **options):
        clients[name] = ann.start(name, line, ready, **options)

    clients = {}
    start("wait", "zg wait other")
    start("sbatch", f"~/bin/sbatch --wait -D /tmp -o /dev/null --wrap '{GATE}'", "Submitted")
    start("array", "zg run --cpus 0.1 --array 1-2 -- sh work.sh array")
    start("get", "zg run --cpus 0.1 --get . -- sh work.sh result", "before")
    start("logs", "zg logs -f other", "before")
    start("python", "python wait.py", "waiting")
    start("executor", "python call.py", "submitted")
    start("forward", "zg run --cpus 0.1 --forward 8126 -- python3 echo.py", "listening")
    start("talk", "python3 talk.py", stdin=PIPE)
    start("pipe", f"zg run --cpus 0.1 --shell 'head -1; {GATE}; cat ~/data/late -'", stdin=PIPE)
    for name in ["talk", "pipe"]:
        send(clients[name], b"first\n")
        until(f"{name} has read", lambda name=name: "first" in ann.log(name))
    tmux = Tmux(ann)
    tmux.type("sh -c 'zg shell --cpus 0.1 --get .; echo code $?'", "(zg)")
    tmux.type("kept=$((6 * 7)); echo set $kept", "set 42")

    with absence(site):
        site.hosts["h1"].root.ok("touch /opt/go")
        for name in ["talk", "pipe"]:
            send(clients[name], b"second\n")
            clients[name].stdin.close()
        time.sleep(ABSENCE_SECONDS)

    for name, client in clients.items():
        assert client.wait(120) == 0, ann.log(name)
        assert ann.log(name).count("out of reach") <= 1, ann.log(name)
    tmux.type("echo $kept > typed; exit", "code 0")
    ann.ok("cat result called typed", "after\nafter\n42\n")
    for name, count in [("get", 1), ("logs", 1), ("executor", 1), ("array", 2)]:
        assert ann.log(name).count("before\n") == ann.log(name).count("after\n") == count
    assert ann.log("talk") == "first\nsecond\n"
    assert "sent late\nsecond\n" in ann.log("pipe")


@pytest.mark.slow
@pytest.mark.needs("tmux")
def test_a_wait_for_the_network_ends_with_ctrl_c_or_its_timeout(start_cluster):
    cluster = start_cluster(workers=1)
    ann = cluster.login("ann")
    tmux = Tmux(ann)
    tmux.type("zg shell", "(zg)")
    waiting = ann.start("wait", "zg wait --timeout 20s last")
    until(
        "it has connected",
        lambda: ann.ok("ss -Htp | grep -c pid=$(pgrep -f '^zg wait') || :") != "0\n",
    )

    cluster.laptop.root.ok("ip link set eth0 down")
    ann.fails("zg run -- true", "no master answered")
    assert waiting.wait(60) == 124, ann.log("wait")

    tmux.expect("job 1 is out of reach")
    tmux.ask("send-keys C-c")
    tmux.expect("could not be canceled")
    tmux.type("echo code $?", "code 130")


@pytest.mark.ci
def test_a_lost_client_is_not_the_end_of_the_input(start_cluster):
    cluster = start_cluster(workers=1)
    settings = "/var/lib/ziggurat/worker/settings.toml"
    cluster.workers[0].root.ok(f"sed -i '1i client_timeout_ms = 8000' {settings}")
    cluster.operator.ok("zg node restart worker1 --wait")
    ann = cluster.login("ann")
    client = ann.start("run", "zg run -- sh -c 'read a; echo $a; cat; echo end'", stdin=PIPE)
    send(client, b"first\n")
    until("it has read", lambda: "first" in ann.log("run"))

    cluster.laptop.root.ok("ip link set eth0 down")
    until("the job has ended", lambda: not cluster.operator.ok("zg -q job list --all-users"))
    cluster.laptop.root.ok("ip link set eth0 up")

    assert client.wait(60) != 0
    assert "was unreachable for longer" in ann.log("run")
    ann.ok("zg job logs --stdout last", "first\n")
