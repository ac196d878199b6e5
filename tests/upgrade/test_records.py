"""This version restores the record of every release, gives the same answers, and continues.

A record has a backup of a used cluster, the directory of its storage node, the home of its user,
and the answers of that release. `cargo xtask release` sets `RECORD_RELEASE` to the directory in
which a fresh record stays.
"""

import json
import os
import shutil
from pathlib import Path

import pytest

import answers
import market
import study
from lab import REPOSITORY, Cluster, Person, require_root, stop

pytestmark = [pytest.mark.ci, pytest.mark.needs("cc", "crun")]

RELEASES = REPOSITORY / "tests/releases"
SERVER = "/var/lib/ziggurat/server"
# Jobs contain the paths of their project, so it must be the same after a restore.
HOME = "/home/ann"


class RestoredCluster(Cluster):
    """A cluster that is restored from `backup` on a new server, as the manual says.

    Its stored files come from the backup too, unless `storage` is the archive of a storage node
    that has survived.
    """

    def __init__(self, programs, backup, storage=None):
        self.backup = backup
        self.storage = storage
        super().__init__(programs, workers=0, homes="/tmp")

    def _create_server(self):
        operator = self.operator
        shutil.copy(self.backup, operator.home / "saved")
        operator.ok(f"zg restore saved --address {self.server.address}")
        if self.storage:
            operator.ok(f"rm -r {SERVER}/storage")
            unpack(self.storage, operator, SERVER)

        process = operator.start("server", "zg server run", "ready:")
        if not self.storage:
            self._replace_storage()
        return process

    def _replace_storage(self):
        (own,) = self.operator.ok(f"cat {SERVER}/storage/NODE").split()
        for node in self.operator.nodes("storage", state=None):
            if node["id"] != own:
                self.operator.ok(f"zg node remove --force {node['id']}")
        self.operator.ok("zg restore --files saved")

    def add_worker(self):
        self.join(self.add_machine("new"), "--cpus 4")


def pack(shell, directory, names, archive):
    shell.ok(f"tar -czf /tmp/packed -C {directory} {names}")
    shutil.copy(shell.machine.file("/tmp/packed"), archive)


def unpack(archive, shell, directory):
    shutil.copy(archive, shell.machine.file("/tmp/packed"))
    shell.ok(f"tar -xzf /tmp/packed -C {directory}")


def at_fixed_path(person):
    person.machine.root.ok(f"mkdir {HOME} && mount --bind {person.home} {HOME}")
    person.variables["HOME"] = HOME
    person.profile = f"cd ~/'{person.directory.name}'; unset OLDPWD; "
    return person


def record(cluster, directory):
    ann = at_fixed_path(cluster.login("ann"))
    study.begin(ann)
    sellers = market.begin(cluster, ann)

    directory.mkdir()
    recorded = answers.collect(ann, study, market)
    (directory / "answers.json").write_text(json.dumps(recorded, indent=1) + "\n")
    cluster.operator.ok("zg backup --files saved")
    shutil.copyfile(cluster.operator.home / "saved", directory / "cluster.backup")

    ann.stop_serving_files()
    pack(ann, HOME, ".", directory / "home.tar.gz")
    # Workers would wait for the server to confirm their last results.
    for machine in [*cluster.workers, *sellers]:
        # The machine then shuts down, and sends SIGTERM to this shell too.
        machine.root.ok("trap '' TERM; kill -KILL -1")
    stop(cluster.servers[cluster.server])
    pack(cluster.operator, SERVER, "storage", directory / "storage.tar.gz")


def check(programs, directory, has_storage=False):
    storage = directory / "storage.tar.gz" if has_storage else None
    with RestoredCluster(programs, directory / "cluster.backup", storage) as cluster:
        ann = at_fixed_path(cluster.laptop.shell("ann", "ann", Person))
        unpack(directory / "home.tar.gz", ann, HOME)
        answers.compare(ann, json.loads((directory / "answers.json").read_text()))

        cluster.add_worker()
        study.resume(ann, has_all_reads=directory.parent.name != "0.3.0")
        market.resume(cluster.operator, ann)


@pytest.fixture(autouse=True)
def root():
    # A worker for sale needs cgroups.
    require_root()


def test_a_fresh_record_is_restored(programs, tmp_path):
    directory = Path(os.environ.get("RECORD_RELEASE", tmp_path)) / "used"
    with Cluster(programs, workers=1, cpus=4, homes="/tmp") as cluster:
        record(cluster, directory)

    check(programs, directory)


@pytest.mark.parametrize("files", ["backup", "storage"])
@pytest.mark.parametrize("release", sorted(path.name for path in RELEASES.glob("[0-9]*")))
def test_the_record_of_a_release_is_restored(programs, release, files):
    check(programs, RELEASES / release / "used", has_storage=files == "storage")


def test_the_small_record_of_the_first_release_is_restored(programs):
    directory = RELEASES / "0.3.0"
    recorded = json.loads((directory / "answers.json").read_text())
    changing = {command: recorded.pop(command) for command in ["status", "node list"]}

    with RestoredCluster(programs, directory / "cluster.backup") as cluster:
        operator = cluster.operator
        answers.compare(operator, {"exact": recorded, "changing": changing, "results": {}})

        operator.ok("zg ledger audit --accept-restore")
        cluster.add_worker()
        operator.ok("zg job release 4,8 && zg wait 4 8")
        operator.ok("zg logs 4.3", "3\nsesame\n")
        operator.ok("zg logs 8", "seen\n")
