"""A job of one chunk is a process, as under ssh: its input, Ctrl-C, a terminal and ports."""

import os
import signal

import pytest

from lab import Tmux, until

pytestmark = pytest.mark.kinds("rootless", slow=["root"])


@pytest.mark.parametrize(
    "line",
    [
        "seq 5 | {run} wc -l",
        "{run} sort < words",
        pytest.param("(read first; {run} cat) < words", marks=pytest.mark.ci),
        pytest.param("(sleep 2; echo late) | {run} cat", marks=pytest.mark.ci),
        pytest.param("{run} cat <<< text", marks=pytest.mark.ci),
        "true | {run} wc -c",
        pytest.param("seq 3000000 | {run} sha256sum", marks=pytest.mark.ci),
        pytest.param("seq 1000000 | {run} cat | {run} sha256sum", marks=pytest.mark.ci),
        "yes | {run} head -2",
        pytest.param("{run} cat /dev/stdin < words", marks=pytest.mark.ci),
        pytest.param("seq 3 | {run} sh -c 'cat /dev/stdin'", marks=pytest.mark.ci),
        pytest.param("{run} head -c 3 < /dev/zero | od -c", marks=pytest.mark.ci),
        pytest.param("while read word; do {run} echo $word; done < words", marks=pytest.mark.ci),
        "cat words | while read word; do {run} echo $word; done",
    ],
)
def test_input_is_read_as_locally(ann, line):
    ann.write({"words": "c\nb\na\n"})

    ann.ok(line.format(run="zg -q run --"), ann.ok(line.format(run="")))


def test_a_closed_pipe_ends_zg_quietly_and_with_it_the_job(ann):
    ended = ann.run("zg -q run -- yes | head -1; echo ${PIPESTATUS[0]}")

    assert ended == (0, "y\n141\n", "")
    until("the job has ended", lambda: not ann.json("job list", "jobs"))


@pytest.mark.ci
@pytest.mark.parametrize(
    "command", ["submit --wait", pytest.param("run --array 1-300", marks=pytest.mark.slow)]
)
def test_input_that_cannot_be_streamed_fails_only_its_readers(ann, command):
    ann.ok(f"seq 5 | zg {command} -- true")

    ann.fails(f"seq 5 | zg {command} -- sh -c 'wc -l; true'")
    assert "--stdin" in ann.ok("zg job logs --stderr last 2>&1")


@pytest.mark.ci
def test_a_new_attempt_gets_the_same_bytes_or_fails(ann):
    run = "zg -q run --retries 1 -- sh -c 'sha256sum > sum; [ $ZG_ATTEMPT = 2 ] && cat sum'"
    ann.ok("seq 10000000 > large")

    ann.ok(f"seq 100000 | {run}", ann.ok("seq 100000 | sha256sum"))
    ann.ok(f"{run} < large", ann.ok("sha256sum < large"))
    ann.fails(f"cat large | {run}", "cannot be repeated", "--stdin")


def restart_once(ann, options, first, second):
    """Requeues a chunk that has printed `first`. Its next attempt prints `second`."""
    script = f"""if [ $ZG_ATTEMPT = 1 ]; then echo {first}; echo one >&2; exec sleep 1000; fi
        printf '{second}'; echo two >&2"""
    ann.write({"work.sh": script})
    client = ann.start("run", f"zg run {options} -- sh work.sh > ../out", "one\n")
    until("it has printed", (ann.home / "out").read_text)

    ann.ok("zg job requeue last")
    return client.wait(60), (ann.home / "out").read_text()


def test_two_attempts_are_never_mixed_in_a_file(ann):
    assert restart_once(ann, "", "a", r"b\nc\n") == (1, "a\n")

    ann.ok(ann.log("run").split(": ")[-1], "b\nc\n")


@pytest.mark.ci
@pytest.mark.parametrize("options, output", [("", "a\nb\n"), ("--checkpoint", "a\na\nb\n")])
def test_repeated_output_is_skipped_unless_the_attempt_continues(ann, options, output):
    assert restart_once(ann, options, "a", r"a\nb\n") == (0, output)


@pytest.mark.ci
def test_attempts_that_were_not_followed_are_appended_too(ann):
    run = "zg run --checkpoint --retries 2 --retry-wait 0s"
    script = "--shell 'echo $ZG_ATTEMPT; [ $ZG_ATTEMPT = 3 ]'"

    ann.ok(f"{run} {script}", "1\n2\n3\n")
    ann.ok("zg logs last", "1\n2\n3\n")
    ann.ok(f"{run} --array 1-2 --keep-order {script}", "1\n2\n3\n" * 2)


def test_a_run_with_streamed_input_is_never_reused(ann):
    ann.ok("zg -q run --cache -- wc -l", "0\n")

    for count in (2, 3):
        ann.ok(f"seq {count} | zg -q run --cache -- wc -l", f"{count}\n")
    ann.ok("zg -q run --cache -- wc -l", "0\n")


SAVER = """import time
try:
    print("working", flush=True)
    time.sleep(1000)
except KeyboardInterrupt:
    open("checkpoint", "w").write("saved")
    raise
"""


@pytest.mark.kinds("rootless", ci=["root"])
def test_ctrl_c_reaches_the_program_and_its_files_come_back(ann):
    ann.write({"train.py": SAVER})
    client = ann.start("train", "zg run --get . -- python3 train.py", "working")

    client.send_signal(signal.SIGINT)

    assert client.wait(60) == -signal.SIGINT, ann.log("train")
    assert "KeyboardInterrupt" in ann.log("train")
    ann.ok("cat checkpoint", "saved")


@pytest.mark.ci
@pytest.mark.parametrize("options", ["", "--array 1-2"])
def test_ctrl_c_ends_a_loop_of_the_shell(ann, options):
    loop = f"for _ in 1 2; do zg run {options} -- sleep 1000; done"
    shell = ann.start("loop", f"bash -c '{loop}'")
    until("it runs", lambda: any(it["chunks"]["running"] for it in ann.json("job list", "jobs")))

    os.killpg(shell.pid, signal.SIGINT)

    assert shell.wait(60) == -signal.SIGINT


@pytest.mark.ci
def test_ctrl_c_ends_a_loop_even_if_the_program_has_to_be_killed(ann):
    ann.write({"deaf.sh": "trap '' INT; echo deaf; sleep 1000\n"})
    loop = "for _ in 1 2; do zg run --grace 1s -- sh deaf.sh; done"
    shell = ann.start("loop", f"bash -c '{loop}'", "deaf")
    until("it runs", lambda: ann.json("job info last", "job")["chunks"]["running"])

    os.killpg(shell.pid, signal.SIGINT)

    assert shell.wait(20) == -signal.SIGINT


@pytest.mark.ci
def test_a_signal_that_arrives_before_the_start_reaches_the_program(start_cluster):
    cluster = start_cluster(workers=1, rootless=True)
    ann, worker = cluster.login("ann"), cluster.workers[0].root
    ann.ok("zg slurm ~/bin && zg run --no-input -- true")
    slots = " ".join(worker.ok("pgrep -f '^zg-worker slot'").split())

    worker.ok(f"kill -STOP {slots}")
    job = ann.ok("zg -q submit --no-input -- sleep 60").strip()
    until("it is prepared", lambda: ann.json("job info last", "job")["chunks"]["running"])
    ann.ok(f"~/bin/scancel --full --signal=USR1 {job}")
    worker.ok(f"kill -CONT {slots}")

    ann.fails(f"zg wait {job}")
    assert ann.json(f"chunk list {job}", "chunks")[0]["signal"] == signal.SIGUSR1


@pytest.fixture
def tmux(ann):
    yield Tmux(ann)
    ann.run("tmux -S ~/tmux kill-server")


@pytest.mark.ci
@pytest.mark.needs("tmux", "vim")
def test_a_debugger_and_an_editor_work_in_a_terminal(ann, tmux):
    ann.write({"a.py": "x = 6\nbreakpoint()\nraise SystemExit(x)\n", "notes": "old line\n"})

    tmux.type("zg run --pty -- python3 a.py; echo code $?", "(Pdb)")
    tmux.type("p x * 7", "42")
    tmux.type("c", "code 6")

    tmux.type("clear; zg run --pty --get . -- vim notes; echo code $?", "old line")
    tmux.ask("send-keys o new Escape")
    tmux.type(":wq", "code 0")
    ann.ok("cat notes", "old line\nnew\n")


@pytest.mark.ci
@pytest.mark.needs("tmux")
def test_a_sweep_shows_its_latest_lines_and_asks_before_it_is_canceled(ann, tmux):
    ann.write({"bar": r"printf 'loading\n\r1%%\r%s0%%' $1 >&2; sleep 1000"})
    line = "clear; zg run --param n=4,7 -- sh bar {n}"

    tmux.type(line, "70%")
    tmux.expect("40%")
    job = ann.json("job info last", "job")["number"]
    assert tmux.screen().rstrip().endswith(f"\n  {job}.1 4  40%\n  {job}.2 7  70%")

    tmux.ask("send-keys C-c")
    tmux.expect("[cancel, detach]")
    tmux.type("detach", f"zg wait {job}")
    tmux.type("echo code $?", "code 130")
    assert "0%" not in tmux.screen()
    assert ann.json("job info last", "job")["chunks"]["running"] == 2
    ann.ok("zg cancel last")

    tmux.type(line, f"{job + 1}.2 7  70%")
    tmux.ask("send-keys C-c")
    tmux.expect("[cancel, detach]")
    tmux.ask("send-keys C-c")
    tmux.expect(f"Job {job + 1} was canceled")


@pytest.mark.ci
@pytest.mark.needs("tmux")
def test_a_shell_has_the_workspace_and_ends_with_its_terminal(ann, tmux):
    ann.write({"data": "hello\n", ".env": "secret"})

    tmux.type("zg shell", "(zg)")
    tmux.type("rev data; stty size", "olleh\n30 100")
    ann.write({"data": "edited\n"})
    tmux.type("rev data > back; cat back", "detide")
    ann.ok("cat back", "detide\n")
    tmux.type("cat .env", "[always, this job, no]")
    tmux.ask("send-keys C-c")
    tmux.expect("Permission denied")
    tmux.ask("resize-window -x 90 -y 25")
    tmux.type("until stty size | grep ^25; do sleep 0.1; done", "25 90")

    tmux.type("echo $((1 + 1))nd; sleep 1000", "2nd")
    tmux.ask("send-keys C-c")
    tmux.type("echo code $?", "code 130")

    tmux.ask("kill-server")
    until("the job has ended", lambda: not ann.json("job list", "jobs"))


@pytest.mark.slow
def test_a_shell_says_why_it_refuses_a_file(ann):
    ann.write({".env": "secret"})
    ann.fails("zg shell -- cat .env", ".env, which needs: zg allow")
    ann.fails("zg shell -- touch new.key", "creates", "zg allow")
    ann.fails("zg shell -- mkdir .git", "only this computer may change .git")
    ann.fails("zg shell -- ln -s /etc/passwd link", "must point to a place inside the project")
    ann.fails("zg shell --cache -- true", "zg shell cannot be used with --cache")

    refused = ann.run("zg shell -- mkdir ~/results").error
    hint = refused.split("To permit that: ")[1].splitlines()[0]
    ann.ok(f"{hint} && zg shell -- mkdir ~/results && test -d ~/results")


def test_a_shell_in_a_failed_chunk_has_its_inputs_variables_and_partial_outputs(ann):
    ann.write({"script.sh": "echo left $ZG_CHUNK > trace; exit 1\n"})
    ann.fails("RATE=5 zg run --array 1-3 -- sh script.sh")
    job = ann.json("job info last", "job")["number"]
    ann.ok("rm script.sh")

    look = "cat trace; wc -l < script.sh; echo $RATE $ZG_CHUNK; hostname"
    lines = ann.ok(f"zg -q job shell {job}.2 -- sh -c '{look}'").splitlines()

    assert lines[:3] == ["left 2", "1", "5 2"] and lines[3] != "laptop"


@pytest.mark.kinds("rootless", ci=["root"])
def test_only_the_owner_attaches_to_a_running_chunk(ann, cluster):
    job = ann.ok("zg -q submit -- sh -c 'echo secret > f; echo up; sleep 1000'").strip()
    until("it runs", lambda: "up" in ann.run(f"zg job logs {job}").output)
    bob = cluster.login("bob")

    ann.ok(f"seq 3 | zg job shell {job} -- cat f -", "secret\n1\n2\n3\n")
    bob.fails(f"zg job shell {job} -- cat f")
    bob.fails(f"zg job logs --follow {job}")

    ann.ok(f"zg job share {job} bob")
    bob.fails(f"zg job shell {job} -- cat f")


@pytest.mark.ci
@pytest.mark.kinds("rootless", "root")
@pytest.mark.needs("curl")
def test_a_port_of_the_chunk_comes_to_this_computer_for_its_owner(ann, cluster):
    ann.ok("seq 1000000 > page")
    serve = "python3 -m http.server --bind 127.0.0.1 8123"
    client = ann.start("serve", f"zg run --forward 8124:8123 -- {serve}", "Serving")

    ann.ok("for _ in 1 2 3; do curl -sS localhost:8124/page | cmp - page || exit; done")
    cluster.login("bob").fails("curl -sS localhost:8124/page")
    ann.fails("zg run --forward 8124 -- true", "8124", "LOCAL")
    ann.fails("zg run --array 1-2 --forward 8125 -- true", "one chunk")

    client.terminate()
    assert client.wait(60) == -signal.SIGTERM


def test_a_connection_that_ends_with_its_chunk_is_complete_or_reset(ann):
    ann.write(
        {
            "send.py": (
                "import socket\nserver = socket.create_server(('', 8126))\nprint('listening')\n"
                "server.accept()[0].sendall(bytes(7_000_000))\n"
            ),
            "receive.py": (
                "import socket, time\nclient = socket.create_connection(('localhost', 8126))\n"
                "time.sleep(1)\nprint(len(client.makefile('rb').read()))\n"
            ),
        }
    )
    client = ann.start("send", "zg run --forward 8126 -- python3 send.py", "listening")

    ended = ann.run("python3 receive.py")

    assert ended.output == "7000000\n" or "ConnectionResetError" in ended.error, ended
    assert client.wait(60) == 0


@pytest.mark.slow
def test_a_shell_that_waits_for_a_lock_can_be_entered_and_canceled(ann):
    ann.start("holder", "flock lock sh -c 'echo held; exec sleep 1000'", "held")
    client = ann.start("shell", "zg shell -- sh -c 'echo waiting; flock lock true'", "waiting")

    ann.write({"late": "new\n"})
    ann.ok("zg job shell last -- cat late < /dev/null", "new\n")
    ann.ok("zg cancel last")
    assert client.wait(8) != 0
