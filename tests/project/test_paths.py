"""Paths outside the home: the system is the worker's, and all other paths are the user's."""

import uuid

import pytest

from lab import Machine, Person

COUNT = "import glob\nprint(len(glob.glob('/data/ref/*')))\n"
SAVE = "mkdir -p /scratch/ann/run1 && echo weights > /scratch/ann/run1/model.pt\n"
# Mounts a file system whose server never replies.
DEAD_MOUNT = """#!/bin/sh -e
exec 3<> /dev/fuse
mount -ci -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0,allow_other dead "$1"
echo mounted
exec sleep 1000
"""


def test_data_results_and_programs_outside_the_home_are_the_users(cluster, ann):
    ann.ok("mkdir -p /data/ref /scratch/ann /opt/tool/bin; seq 3 | tee /data/ref/{a..f}.fa")
    ann.ok("printf '#!/bin/sh\\necho mine\\n' > /opt/tool/bin/tool; chmod +x /opt/tool/bin/tool")
    ann.write({"count.py": COUNT, "save.sh": SAVE})

    # A listing needs consent, and is never silently empty.
    ann.fails("zg run -- python3 count.py", "zg allow /data")
    ann.ok("zg allow /data")
    assert ann.compare("python3 count.py") == "6\n"
    ann.compare("wc /data/ref/a.fa")

    ann.ok("PATH=/opt/tool/bin:$PATH zg run -- sh -c tool", "mine\n")

    ann.ok("zg run --get . --force -- sh save.sh")
    ann.ok("cat /scratch/ann/run1/model.pt", "weights\n")
    for machine in cluster.workers:
        machine.root.ok("test ! -e /scratch/ann")

    ann.fails("zg run --get . --force -- touch /scratch/ann/.zarray", "left out", ".zarray")
    ann.notes("zg run --array 1-2 --get . -- touch /scratch/ann/new", ".zg/root", "--merge")
    ann.ok("zg run --copy --each-file /data/ref/a.fa --shell 'cat {file}'", "1\n2\n3\n")


def test_the_system_and_directories_that_are_empty_here_are_the_workers(cluster, ann):
    root = cluster.workers[0].root
    root.ok("mkdir /opt/theirs; echo 1 > /opt/theirs/a; echo 2 > /data/b")
    ann.ok("mkdir /opt/mine; touch /opt/mine/a")
    ann.write({"read.sh": "cat /opt/theirs/a /data/b\n"})

    ann.ok("zg run --node worker1 -- sh read.sh", "1\n2\n")
    cluster.workers[0].clear_data_dirs()

    # Uploading a system program would leave its libraries behind.
    cluster.laptop.root.ok("cp /usr/bin/true /usr/local/bin/aligner")
    ended = ann.run("zg run -- aligner")
    assert ended.code != 0 and "conda" in ended.error and "--input" not in ended.error, ended


@pytest.mark.needs("git")
def test_no_content_or_name_reaches_the_cluster_without_consent(cluster, ann):
    allowed, canary = uuid.uuid4().hex, uuid.uuid4().hex
    private = ["/data", "/data/private", "/scratch/bob", "/opt/other"]
    for directory in private:
        ann.ok(f"mkdir -p {directory}; echo {canary} | tee {directory}/{{known,{canary}}}")
    ann.ok(f"mkdir /data/open; touch /data/open/name{allowed}; echo text{allowed} > /data/open/a")
    ann.write({".gitignore": "token.json\nlocal\n", "token.json": canary, "local/conf": canary})
    ann.ok("git init -q; zg allow /data/open; ln -s /scratch/bob link")

    def is_stored(word):
        return cluster.operator.run(f"grep -rqa {word} /var/lib/ziggurat").code == 0

    ann.ok("zg run --shell 'cat /data/open/*'", f"text{allowed}\n")
    ann.notes("zg submit --wait -- true", "this computer must stay on")
    assert "must stay on" not in ann.ok("zg run --cache -- true 2>&1")
    for directory in [*private, "link"]:
        for use in [f"ls {directory}/", f"cat {directory}/known"]:
            ann.write({"use.sh": f"{use}; true\n"})
            ann.fails("zg run -- sh use.sh", "zg allow")

    assert is_stored(f"text{allowed}") and is_stored(f"name{allowed}")
    assert not is_stored(canary)


@pytest.mark.ci
@pytest.mark.own_cluster
def test_a_submit_touches_no_dead_mount(cluster, ann):
    root = cluster.laptop.root
    root.write({"mount-dead": DEAD_MOUNT})
    for number, path in enumerate(["/nfs", "/mnt/nfs", ann.home / "nfs"]):
        root.ok(f"mkdir -p {path}")
        root.start(f"dead{number}", f"./mount-dead {path}", "mounted")
    root.ok("ln -s /nfs/x/y /dead")
    ann.write({"data": "1\n"})
    ann.timeout = 60

    ann.ok("zg run -- cat data", "1\n")
    ann.ok("zg run --copy -- cat data", "1\n")

    # A symlink at the top stays a symlink, whatever the worker has at its path.
    ann.ok("mkdir /scratch/ann; echo 2 > /scratch/ann/a; zg allow /scratch/ann")
    root.ok("umount /data; rmdir /data; ln -s scratch/ann /data")
    root.ok("ln -s /scratch/ann /results; ln -s /scratch/ann /opt/current")
    ann.write({"read.sh": "for at in /data /results /opt/current; do cd -P $at; pwd; cat a; done"})
    for _ in range(2):
        ann.compare("sh read.sh")


@pytest.mark.ci
def test_the_home_stays_in_the_workspace_on_a_cluster_of_one_computer(programs):
    with Machine("laptop", programs) as laptop:
        ann = laptop.shell("ann", "ann", Person)
        ann.write({"../data/a": "1\n", "read.sh": "cat ~/data/a\n"})
        ann.ok("zg up")

        ann.ok("zg run --shell 'echo 2 > ~/new'; test ! -e ~/new")
        assert "new" in ann.ok("zg job ls last")
        ann.notes("zg allow", "your home is not shared")

        ann.ok("zg run --copy -- sh read.sh", "1\n")
