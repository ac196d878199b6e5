"""With `--checkpoint`, an attempt starts in the files of the last one, as after a local kill -9."""

import re
from contextlib import ExitStack

import pytest

from lab import Machine, Person, until

pytestmark = pytest.mark.kinds("rootless", slow=["root", "bare"])

RUN = "zg run --checkpoint --retry-wait 0s"

# Three attempts change files in many ways and fail. The fourth describes what it finds.
CHANGES = """
step=$(cat step); echo $((step + 1)) > step
case $step in
1)  mkdir -p new/deep empty ../beside $ZG_OUTPUT_DIR/new; echo 1 > new/deep/a; echo 1 > ../beside/b
    echo work > twice; echo out > $ZG_OUTPUT_DIR/twice; touch $ZG_OUTPUT_DIR/lock journal
    rm todo/a ../above; rm -r again; mkdir again; echo 1 > again/c
    ln -s new/deep/a link; ln -s nowhere dangling; ln -s "$PWD/twice" absolute
    truncate -s 3M sparse; echo end >> sparse;;
2)  rm journal $ZG_OUTPUT_DIR/lock; mv todo/b done; : > shortened
    rm file; mkdir file; echo 2 > file/d; rm -r directory; echo 2 > directory
    chmod 500 new/deep; touch -d '2020-02-02 02:02:02.123456789' done new;;
3)  ;;
4)  find .. -name .git -prune -o -printf '%p %y %m\\n' | sort; ls -R $ZG_OUTPUT_DIR | grep -v :
    cat link absolute $ZG_OUTPUT_DIR/twice directory file/d shortened ../beside/b
    readlink link dangling; cksum < sparse; stat -c %y done new; exit;;
esac
exit 1
"""

# Moves money without a pause, in transactions that span many pages. Its second attempt checks them.
BANK = """
import os, random, sqlite3, subprocess
bank = sqlite3.connect("bank")
if os.environ["ZG_ATTEMPT"] != "1":
    integrity = "(select * from pragma_integrity_check)"
    check = f"select {integrity}, sum(money), max(money) > 0 from accounts"
    print(*bank.execute(check).fetchone())
    raise SystemExit
bank.execute("pragma synchronous = off")
bank.execute("create table accounts (money, padding)")
bank.executemany("insert into accounts values (0, randomblob(2000))", [()] * 2000)
subprocess.Popen("while :; do /bin/true; done", shell=True)
while True:
    for amount in [1, -1] * 100:
        row = random.randint(1, 2000)
        bank.execute("update accounts set money = money + ? where rowid = ?", [amount, row])
    bank.commit()
    open("committed", "a").close()
"""

# Prints each step before it notes it in a file. Its second attempt prints the number of steps.
STEPS = """
import itertools, os, time
if os.environ["ZG_ATTEMPT"] != "1":
    print(2, os.path.getsize("steps"))
    raise SystemExit
with open("steps", "wb", buffering=0) as steps:
    for step in itertools.count():
        os.write(1, f"1 {step}\\n".encode())
        steps.write(b".")
        time.sleep(0.0002)
"""

# A write through a mapping whose page is dirty already changes no time of the file.
MAPPED = """
import mmap, os, sys, time
if os.environ["ZG_ATTEMPT"] != "1":
    print(open("mapped").read(1), os.path.getsize("data"))
    raise SystemExit
with open("mapped", "w+") as file:
    file.truncate(1)
    mapped = mmap.mmap(file.fileno(), 0)
mapped[:1] = b"1"
with open("data", "wb") as file:
    file.write(os.urandom(20_000_000))
open("ready", "w").close()
os.system(sys.argv[1])
mapped[:1] = b"2"
open("done", "w").close()
time.sleep(1000)
"""

# Both programs resume in the way that their libraries document, and know nothing of Ziggurat.
PACKAGES = "python=3.11 pytorch-cpu lightning emcee h5py"
LIGHTNING = """
import time, lightning, torch
from lightning.pytorch.callbacks import ModelCheckpoint

class Model(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(8, 1)
    def training_step(self, batch):
        return torch.nn.functional.mse_loss(self.layer(batch), batch.sum(1, keepdim=True))
    def on_train_epoch_start(self):
        print("step", self.current_epoch, flush=True)
        time.sleep(0.5)
    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters())

print("start", flush=True)
torch.manual_seed(1)
model, data = Model(), torch.utils.data.DataLoader(torch.randn(64, 8), batch_size=16)
saver = ModelCheckpoint("checkpoints", save_last=True)
trainer = lightning.Trainer(max_epochs=60, callbacks=[saver], enable_progress_bar=False)
trainer.fit(model, data, ckpt_path="last")
print(model.layer.weight.tolist())
"""
EMCEE = """
import time, emcee, numpy

print("start", flush=True)
numpy.random.seed(1)
backend = emcee.backends.HDFBackend("chain.h5")
sampler = emcee.EnsembleSampler(8, 2, lambda x: -0.5 * x @ x, backend=backend)
start = sampler.get_last_sample() if sampler.iteration else numpy.random.randn(8, 2)
for _ in sampler.sample(start, iterations=60 - sampler.iteration):
    print("step", sampler.iteration, flush=True)
    time.sleep(0.5)
print(sampler.get_chain().shape, sampler.get_chain().mean())
"""


class LoneWorker:
    """The only worker of a cluster. A new machine takes its place when it is lost."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.ann = cluster.login("ann")
        self.start()

    def start(self):
        machine = self.cluster.add_machine(f"worker{len(self.cluster.workers) + 1}")
        self.process = self.cluster.join(machine, "--cpus 1")

    def lose(self):
        self.process.kill()
        self.start()


@pytest.fixture
def lone_worker(start_cluster):
    return LoneWorker(start_cluster(workers=0, rootless=True))


def saved_files(ann, job):
    """The files of the last periodic checkpoint of attempt 1."""
    return ann.run(f"zg job ls {job}.0 --attempt 1").output


@pytest.mark.kinds("rootless", ci=["root", "bare"])
@pytest.mark.needs("git")
def test_attempts_see_the_same_files_as_local_runs(ann):
    inputs = ["todo/a", "todo/b", "todo/c", "again/a", "file", "directory/a", "shortened"]
    ann.write({f"sub/{name}": "input\n" for name in inputs})
    ann.write({"sub/work.sh": CHANGES, "sub/step": "1\n", "above": ""})
    ann.ok(f"git init -q; cd sub; {RUN} --retries 3 --output twice --quiet -- sh work.sh || true")
    remote = ann.ok("zg logs last")

    local = "mkdir /tmp/out; cd sub; for n in 1 2 3 4; do ZG_OUTPUT_DIR=/tmp/out sh work.sh; done"
    ann.ok(local, remote)


@pytest.mark.ci
def test_resubmit_continues_with_a_new_limit_and_a_plain_job_starts_clean(ann):
    ann.write(
        {"count.sh": "echo x >> count; [ $(wc -l < count) = 3 ] || sleep 1000; wc -l < count"}
    )
    ann.fails("zg run --time-limit 1s --retries 2 --retry-wait 0s -- sh count.sh", "time limit")

    ann.fails(f"{RUN} --time-limit 1s -- sh count.sh", "time limit")
    ann.fails("zg job resubmit last --wait")
    ann.ok("zg job resubmit last --time-limit 1m --wait")
    ann.ok("zg logs last", "3\n")
    assert re.search(r"time_limit +60s", ann.ok("zg job info last"))


@pytest.mark.ci
def test_resume_continues_the_rows_that_are_unchanged(ann):
    ann.write({"count.sh": "echo $1 >> count; cat count | wc -l; [ $(wc -l < count) = $1 ]"})
    sweep = "--keep-order -- sh count.sh {n}"
    ann.fails(f"{RUN} --retries 1 --param n=2,3 {sweep}")
    ann.ok(f"{RUN} --resume --param n=2,3 {sweep}", "1\n2\n1\n2\n3\n")

    ann.fails(f"{RUN} --param n=2 {sweep}")
    ann.ok(f"{RUN} --resume --param n=1 {sweep}", "1\n")

    ann.fails(f"{RUN} --param n=1,2 {sweep}")
    ann.fails(f"{RUN} --resume --param n=2 {sweep}", "its place in the table has changed")
    changed = f"{RUN} --resume --env RATE=2 --param n=2"
    ann.fails(f"{changed} {sweep}", "$RATE")
    ann.ok(f"{changed} --keep-results {sweep}", "1\n2\n")


@pytest.mark.ci
def test_a_result_replaces_the_partial_outputs_that_were_fetched(ann):
    script = "echo x | tee -a count own notes; [ $(wc -l < count) = 2 ]"
    ann.write({"count.sh": script})
    ann.fails(f"{RUN} -- sh count.sh")
    ann.write({"own": "x\n"})
    ann.ok("zg get last .")
    ann.write({"notes": "edited"})

    ann.fails("zg job resubmit last --get .", "notes", "own")
    ann.ok("cat count own notes", "x\nx\nx\nedited")


@pytest.mark.ci
def test_the_log_goes_back_to_the_checkpoint_with_the_files(lone_worker):
    ann = lone_worker.ann
    ann.write({"steps.py": STEPS})
    client = ann.start("run", "zg run --checkpoint=1s -- python3 steps.py > ../out")
    until("it is saved", lambda: "steps" in saved_files(ann, 1))

    lone_worker.lose()

    assert client.wait(120) == 0
    printed = (ann.home / "out").read_text().splitlines()
    *stored, last = ann.ok("zg logs 1 --stdout").splitlines()
    # The program may have been frozen between printing a step and noting it.
    assert int(last.split()[-1]) in [len(stored), len(stored) - 1]
    assert stored == [f"1 {step}" for step in range(len(stored))]
    assert printed[: len(stored)] == stored and printed[-1] == last
    assert len({*printed}) == len(printed)


@pytest.mark.ci
def test_a_chunk_continues_after_a_power_cut_of_the_only_machine(programs):
    """No node knows afterwards that the chunk was running, so its attempt keeps its number."""
    with Machine("laptop", programs) as laptop:
        ann = laptop.shell("ann", "ann", Person)
        ann.ok("zg up")
        script = "if [ -e step ]; then cat step; else echo saved > step; sleep 60; fi"
        job = ann.ok(f"zg --quiet submit --checkpoint=200ms --shell '{script}'").strip()
        until("it is saved", lambda: "step" in saved_files(ann, job))

        ann.ok("kill -KILL -1")
        ann.ok("zg up")

        ann.ok(f"zg wait {job} > /dev/null && zg logs {job}", "saved\n")


@pytest.mark.ci
def test_a_chunk_starts_from_the_beginning_if_its_checkpoint_is_lost(lone_worker):
    """A restored backup lists checkpoints that have since been replaced and deleted."""
    ann = lone_worker.ann
    script = "cat step || echo clean; echo step-$((6 * 7)) > step; [ $ZG_ATTEMPT = 2 ] || sleep 60"
    job = ann.ok(f"zg --quiet submit --checkpoint=200ms --shell '{script}'").strip()
    until("it is saved", lambda: ann.run(f"zg job cat {job}.0/step").output == "step-42\n")

    lone_worker.process.kill()
    lone_worker.cluster.operator.ok("rm $(grep -rl step-42 /var/lib/ziggurat/server/storage)")
    lone_worker.start()

    ann.ok(f"zg wait {job} > /dev/null && zg logs {job} --stdout", "clean\n")
    assert "zg: the checkpoint is lost" in ann.ok(f"zg logs {job} --stderr 2>&1")


@pytest.mark.ci
def test_a_busy_database_survives_the_loss_of_its_worker(lone_worker):
    ann = lone_worker.ann
    ann.write({"bank.py": BANK})
    job = ann.ok("zg --quiet submit --checkpoint=200ms -- python3 bank.py")
    job = job.strip()
    until("it is saved", lambda: "committed" in saved_files(ann, job))

    lone_worker.lose()
    ann.ok(f"zg wait {job} > /dev/null && zg logs {job}", "ok 0 1\n")


@pytest.mark.ci
def test_a_save_uploads_only_what_has_changed_but_misses_no_mapped_write(start_cluster):
    lone_worker = LoneWorker(start_cluster(workers=0, rootless=True, delay=0.001))
    ann = lone_worker.ann
    machine = lone_worker.cluster.workers[0]
    ann.write({"mapped.py": MAPPED})
    with ExitStack() as stack:
        with machine.hold() as wait:
            line = f"zg --quiet submit --checkpoint=200ms -- python3 mapped.py '{wait}'"
            job = ann.ok(line).strip()
            until("its data is saved", lambda: "ready" in saved_files(ann, job))
            traffic = stack.enter_context(machine.link.measure())
        until("its last state is saved", lambda: "done" in saved_files(ann, job))
    assert traffic.bytes_up < 10_000_000

    lone_worker.lose()
    ann.ok(f"zg wait {job} > /dev/null && zg logs {job}", "2 20000000\n")


@pytest.mark.slow
@pytest.mark.needs("strace")
def test_a_run_that_cannot_be_frozen_gets_one_note(ann):
    job = ann.ok("zg --quiet submit --checkpoint=200ms -- strace -o /dev/null sleep 1000").strip()
    until("it has a note", lambda: "has a debugger" in ann.run(f"zg logs {job} --stderr").output)

    ann.run(f"zg cancel {job}; zg wait {job}")
    assert ann.ok(f"zg logs {job} --stderr").count("checkpoint was skipped") == 1


@pytest.mark.tools
@pytest.mark.parametrize("program", [LIGHTNING, EMCEE], ids=["lightning", "emcee"])
def test_a_public_program_reaches_its_local_result_after_two_interruptions(lone_worker, program):
    ann = lone_worker.ann
    prefix = ann.home / "envs/science"
    ann.install("micromamba", "create", "-qy", "-p", prefix, "-c", "conda-forge", *PACKAGES.split())
    ann.activate(prefix)
    ann.timeout = 1200
    ann.write({"main.py": program})
    local = ann.ok("cp -r . ../local; cd ../local; python main.py").splitlines()[-1]

    job = ann.ok("zg --quiet submit --preemptible --checkpoint=2s -- python main.py").strip()

    def wait_for_step(number):
        def has_reached():
            return f"step {number}\n" in ann.run(f"zg logs {job}").output

        until(f"step {number}", has_reached, seconds=ann.timeout)

    wait_for_step(10)
    ann.ok("zg run --no-input -- true")
    wait_for_step(30)
    lone_worker.lose()

    ann.ok(f"zg wait {job}")
    lines = ann.ok(f"zg logs {job} --stdout").splitlines()
    assert ann.json(f"chunk list {job}", "chunks")[0]["attempt"] == 3
    assert [lines.count(line) for line in ["start", "step 5", "step 15"]] == [3, 1, 1], lines
    assert lines[-1] == local
