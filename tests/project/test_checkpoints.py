"""With `--checkpoint`, an attempt starts in the files of the last one, as after a local kill -9."""

import pytest

from lab import until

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
"""

# A write through a mapping whose page is dirty already changes no time of the file.
MAPPED = """
import mmap, os, time
if os.environ["ZG_ATTEMPT"] != "1":
    print(open("mapped").read(1), os.path.getsize("data"))
    raise SystemExit
open("data", "wb").write(os.urandom(20_000_000))
with open("mapped", "w+") as file:
    file.truncate(2_000_000)
    file.write("0" * 2_000_000)
    file.flush()
    mapped = mmap.mmap(file.fileno(), 0)
mapped[:1] = b"1"
time.sleep(3)
mapped[:1] = b"2"
open("done", "w").close()
time.sleep(1000)
"""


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
    ann.fails("zg run --time-limit 1s --retries 2 --retry-wait 0s -- sh count.sh", "timeout")

    ann.fails(f"{RUN} --time-limit 1s -- sh count.sh", "timeout")
    ann.fails("zg job resubmit last --wait")
    ann.ok("zg job resubmit last --time-limit 1m --wait")
    ann.ok("zg logs last", "3\n")
    assert "1m" in ann.ok("zg job info last")


@pytest.mark.ci
@pytest.mark.own_cluster
def test_a_busy_database_survives_the_loss_of_its_worker(cluster, ann):
    ann.write({"bank.py": BANK})
    job = ann.ok("zg --quiet submit --checkpoint=200ms --node worker1,worker2 -- python3 bank.py")
    job = job.strip()
    until("it is saved", lambda: "bank" in saved_files(ann, job))

    kill_worker_of(cluster, ann, job)
    ann.ok(f"zg wait {job} > /dev/null && zg logs {job}", "ok 0 1\n")


@pytest.mark.ci
@pytest.mark.own_cluster
def test_a_save_uploads_only_what_has_changed_but_misses_no_mapped_write(cluster, ann):
    ann.write({"mapped.py": MAPPED})
    job = ann.ok("zg --quiet submit --checkpoint=200ms -- python3 mapped.py").strip()
    until("its last state is saved", lambda: "done" in saved_files(ann, job))
    large = [file for file in ann.json("file list", "files") if file["length"] > 20_000_000]
    assert len(large) == 1, large

    kill_worker_of(cluster, ann, job)
    ann.ok(f"zg wait {job} > /dev/null && zg logs {job}", "2 20000000\n")


@pytest.mark.slow
@pytest.mark.needs("strace")
def test_a_run_that_cannot_be_frozen_gets_one_note(ann):
    ended = ann.run("zg run --checkpoint=200ms -- strace -o /dev/null sleep 2")
    assert ended.code == 0 and ended.error.count("checkpoint was skipped") == 1, ended


def kill_worker_of(cluster, ann, job):
    (chunk,) = ann.json(f"chunk list {job}", "chunks")
    (worker,) = [it for it in cluster.workers if it.name == chunk["worker_name"]]
    worker.kill()
