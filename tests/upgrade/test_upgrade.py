"""Clusters that an earlier release has filled are upgraded as doc/operations/upgrades.md says."""

import pytest

import answers
import market
import study
from lab import Cluster, CommandFailed, SshSite, stop, until
from lab.versions import install

pytestmark = pytest.mark.upgrade


def expect_version(shell, count):
    """Waits until `count` nodes are up, and all have the version of this shell's `zg`."""
    version = shell.ok("zg --version").split()[-1]
    until(
        f"all nodes run {version}",
        lambda: [node["version"] for node in shell.nodes()] == [version] * count,
        ignoring=CommandFailed,
        show=lambda: shell.run("zg node list"),
    )


def upgrade_servers(cluster, programs):
    for machine, process in cluster.servers.items():
        install(programs, machine)
        stop(process)
        cluster.servers[machine] = machine.root.start("server-again", "zg server run", "ready:")

    ready = "is ready on 3 of 3 masters"
    until(ready, lambda: ready in cluster.operator.ok("zg status"), ignoring=CommandFailed)
    cluster.operator.ok("zg cluster upgrade")


def test_a_used_cluster_is_upgraded_by_hand(release, programs):
    with Cluster(release, workers=1, cpus=4) as cluster:
        ann = cluster.login("ann")
        study.begin(ann)
        sellers = market.begin(cluster, ann)
        cluster.add_servers(2)
        node_count = len(ann.nodes())
        before = answers.collect(ann, study, market)

        upgrade_servers(cluster, programs)

        # The client and the workers are still those of the release.
        answers.compare(ann, before)
        market.expect_service(ann)
        ann.ok("zg run -- cat data/north", "cold\n")

        for machine in [*cluster.workers, *sellers]:
            install(programs, machine)
        cluster.operator.ok("zg node restart --all")
        study.finish_running_chunks(ann, cluster.workers)
        # The worker of a service is never idle.
        host = next(machine for machine in sellers if machine.name == "w1")
        stop(sellers[host])
        cluster.start_worker(host)

        install(programs, cluster.laptop)
        expect_version(ann, node_count)

        answers.compare(ann, before)
        market.expect_service(ann)
        ann.ok("zg service extend 1 1d")
        study.resume(ann)
        market.resume(cluster.operator, ann)
        ann.ok("zg run --project primes --node bob/w1 -- factor 15", "15: 3 5\n")


def test_zg_up_upgrades_a_used_cluster(release, programs):
    with SshSite(release, hosts=3) as site:
        ann = site.ann
        ann.ok("zg up h1 h2 h3")
        study.begin(ann)
        node_count = len(ann.nodes())
        before = answers.collect(ann, study)

        install(programs, site.laptop)
        ann.ok("zg up")
        study.finish_running_chunks(ann, site.hosts.values())
        expect_version(ann, node_count)

        answers.compare(ann, before)
        study.resume(ann)
