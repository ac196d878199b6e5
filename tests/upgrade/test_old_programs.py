"""A program that is too old for a request says that it needs an upgrade, and nothing hangs.

The `zg` of `future` has a `--tag` and a `zg job remove` that the others do not know, as if both
were new.
"""

import pytest

from lab import Cluster, until
from lab.versions import install

pytestmark = pytest.mark.upgrade


@pytest.fixture(params=["release", "programs"])
def old(request):
    return request.getfixturevalue(request.param)


def asks_for_upgrade(shell, line):
    # The client gives up on a silent master after 10 s, which must not be the way out.
    ended = shell.run(f"timeout 8 {line}")
    assert ended.code in (1, 2) and "upgrade" in ended.error.lower(), f"{line}\n{ended}"


def test_an_old_worker_is_named_and_its_job_runs_after_the_upgrade(old, future):
    with Cluster(future, workers=0) as cluster:
        ann = cluster.login("ann")
        worker = cluster.add_machine("old")
        install(old, worker)
        cluster.join(worker)
        install(old, cluster.laptop)
        ann.ok("zg run -- echo known", "known\n")

        install(future, cluster.laptop)
        run = ann.start("run", "zg run --tag new=1 -- echo unknown")
        until("it asks for the upgrade", lambda: "upgrade" in ann.log("run"), seconds=30)
        assert "zg node restart old" in ann.ok("zg explain last")

        install(future, worker)
        cluster.operator.ok("zg node restart old")
        assert run.wait(60) == 0 and "\nunknown\n" in ann.log("run")


def test_an_old_client_is_asked_to_upgrade(old, future):
    with Cluster(future, workers=1) as cluster:
        ann = cluster.login("ann")
        ann.ok("zg run --tag new=1 -- echo unknown")

        install(old, cluster.laptop)
        ann.ok("zg run -- echo known", "known\n")
        asks_for_upgrade(ann, "zg job resubmit 1")
        asks_for_upgrade(ann, "zg run --tag old=1 -- true")
        asks_for_upgrade(ann, "zg job remove 1")


def test_a_new_client_asks_for_the_upgrade_of_old_masters(old, future, programs):
    with Cluster(old, workers=1) as cluster:
        ann = cluster.login("ann")
        ann.ok("zg run -- echo known", "known\n")

        install(future, cluster.laptop)
        ann.ok("zg logs 1", "known\n")
        if old == programs:
            ann.ok("zg run -- echo known", "known\n")
        else:
            # Those masters would store the job's variables in clear text.
            asks_for_upgrade(ann, "zg run -- true")
        asks_for_upgrade(ann, "zg run --tag new=1 -- true")
        asks_for_upgrade(ann, "zg job remove 1")
