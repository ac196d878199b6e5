"""The commands of doc/operations/selling.md work from top to bottom, on a new cluster."""

import re

import pytest

from lab import REPOSITORY, require_root, tutorial, until
from lab.cluster import log_in

# Stands in for nginx: a web server on port 80.
MAKE_IMAGE = """set -e
tar -C /bin -cf layer.tar busybox
hash=$(sha256sum layer.tar | cut -d ' ' -f 1)
echo '{"os": "linux", "config": {"Cmd": ["/busybox", "httpd", "-f", "-p", "80"]},
       "rootfs": {"diff_ids": ["sha256:'$hash'"]}}' > config.json
echo '[{"Config": "config.json", "Layers": ["layer.tar"]}]' > manifest.json
tar -cf nginx.tar config.json layer.tar manifest.json
"""


@pytest.mark.ci
@pytest.mark.needs("/bin/busybox", "crun")
def test_the_dashboard_as_written(start_cluster):
    # A worker for sale needs cgroups.
    require_root()

    page = (REPOSITORY / "doc/operations/selling.md").read_text()
    assert page.count("```") == 2 * page.count("```console"), "a block would not be run"

    # Without workers of the cluster, all work is bob's.
    cluster = start_cluster(workers=0)
    ann = cluster.login("ann")
    ann.ok(MAKE_IMAGE)
    bob = cluster.add_machine("w1").root
    log_in(cluster.operator, bob, "bob")
    people = {"operator": cluster.operator, "ann": ann, "bob": bob}

    address = ""
    for step in tutorial.steps("operations/selling"):
        person = people[step.person]
        if step.command.startswith("zg join"):
            person.start("worker", step.command, "ready:")
            until("the worker is up", lambda: cluster.operator.nodes("worker"))
            continue

        printed = person.ok(f"exec 2>&1; {step.command.replace('0x…', address)}")
        if step.output:
            step.expect(printed)
        if step.command.startswith("zg ledger market buy"):
            address = re.search(r"0x[0-9a-f]{40}", printed).group()

    (earnings,) = bob.json("ledger account earnings --account bob --customer ann", "earnings")
    assert earnings["sum"] != "0.0000 ZIG"
    assert not ann.ok("zg -q ledger market workers")
