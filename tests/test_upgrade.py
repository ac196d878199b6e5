"""Jobs of release 0.1.0 that read and write a bucket go on after an upgrade.

`cargo xtask soak upgrade` builds that release, and runs this.
"""

import json

import pytest

from lab import REPOSITORY, Cluster, stop, until
from lab.software import copy_programs
from lab.store import KEY, SECRET, Store

pytestmark = pytest.mark.upgrade

RELEASE = json.loads((REPOSITORY / "tests/releases/0.1.0/release.json").read_text())
EARLIER = REPOSITORY / "target/earlier" / RELEASE["commit"] / "target/debug"


def install(programs, machine):
    (machine.bin / "zg").unlink()
    copy_programs(programs, machine.bin)


def upgrade(cluster, programs):
    """Follows `doc/upgrades.md`."""
    operator = cluster.operator
    install(programs, cluster.server)
    stop(cluster.servers[cluster.server])
    operator.start("server-again", "zg server run", "ready:")
    until(
        "the new build is ready", lambda: "is ready on 1 of 1" in operator.run("zg status").output
    )
    operator.ok("zg cluster upgrade")

    for machine in [*cluster.workers, cluster.laptop]:
        install(programs, machine)
    until("the workers restart", lambda: operator.run("zg node restart --all --wait").code == 0)


def test_waiting_jobs_read_their_objects_and_write_their_results(programs):
    with Cluster(EARLIER, workers=1) as cluster:
        store = Store(cluster)
        days = range(10, 22)
        store.write({f"days/{day}.csv": f"{day}\n" for day in days} | {"head": "day\n"})

        ann = cluster.login("ann")
        ann.ok(f"printf {KEY} | zg secret set AWS_ACCESS_KEY_ID")
        ann.ok(f"printf {SECRET} | zg secret set AWS_SECRET_ACCESS_KEY")
        submit = (
            f"AWS_ENDPOINT_URL={store.endpoint} zg -q submit --hold "
            "--secret AWS_ACCESS_KEY_ID --secret AWS_SECRET_ACCESS_KEY "
            "--input s3://lab/head --each-file 's3://lab/days/*.csv' "
            "--shell 'cat head {file} > {file.stem}.res'"
        )
        targets = ["--put s3://lab/each", "--put s3://lab/merged --merge"]
        jobs = [ann.ok(f"{submit} {target}").strip() for target in targets]

        upgrade(cluster, programs)
        for job in jobs:
            ann.ok(f"zg job release {job} && zg wait {job}")
        until("all is written", lambda: not ann.ok("zg -q job list"))

        results = {f"{day}.res": f"day\n{day}\n".encode() for day in days}
        assert store.read("merged") == results
        numbered = enumerate(results.items(), 1)
        assert store.read("each") == {f"{n:02}/{name}": text for n, (name, text) in numbered}
