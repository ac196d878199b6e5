"""`zg up` as the command that repairs, upgrades and resizes a cluster."""

import json

import pytest

from lab import CommandFailed, until
from lab.gpus import SimulatedGpus
from lab.versions import install_newer, install_older

pytestmark = pytest.mark.slow

STATE = "~/.local/state/ziggurat/up"


def worker(ann, name):
    return next(node for node in ann.nodes("worker", state=None) if node["name"] == name)


def builds_on(site, name):
    """The builds that the nodes of a machine are running."""
    pids = [node["pid"] for node in site.ann.nodes() if node["name"] == name]
    owner = site.hosts[name].owner
    return {owner.ok(f"/proc/{pid}/exe master --build").strip() for pid in pids}


def has_new_build(site, name):
    return [build.endswith(".new") for build in builds_on(site, name)] == [True]


def start_long_chunk(ann, name):
    """Starts the job `long` on a machine. `end_long_chunk` ends it."""
    script = "until [ -e /opt/end ]; do sleep 0.2; done; echo $ZG_ATTEMPT"
    ann.write({"long": f"#!/bin/sh\n{script}\n"})
    ann.ok(f"zg submit --name long --node {name} -- ./long")
    until("the chunk runs", lambda: worker(ann, name)["chunks_running"])


def end_long_chunk(site, name):
    """Ends the job `long`, which must not have been interrupted."""
    site.hosts[name].root.ok("touch /opt/end")
    site.ann.ok("zg wait long")
    site.ann.ok("zg logs long", "1\n")


def problems(ann):
    findings = json.loads(ann.run("zg --json doctor").output)["findings"]
    return [(it["what"], it["next"]) for it in findings if it["severity"] == "problem"]


@pytest.mark.parametrize("hosts", [1, 3])
def test_a_newer_zg_upgrades_without_interrupting_a_chunk(start_site, programs, hosts):
    site = start_site(hosts)
    ann = site.ann
    ann.ok(f"zg up {' '.join(site.hosts)}")
    start_long_chunk(ann, "h1")

    install_newer(programs, site.laptop)
    assert ann.ok("zg doctor").count("next: zg up") == 1
    assert ann.ok("zg status").count("zg up") == 1

    # The first run is killed once it has restarted a server.
    up = ann.start("up", "zg up", "upgrading the servers")
    until(
        "a master has the new build",
        lambda: up.poll() is not None or "is ready on" in ann.ok("zg status"),
        ignoring=CommandFailed,
    )
    up.kill()
    up.wait()

    ann.notes("zg up", "on h1 when the running chunks have ended")
    assert ann.json("status", "status")["build"].endswith(".new")
    assert [name for name in site.hosts if not has_new_build(site, name)] == ["h1"]
    assert "next: zg up" not in ann.ok("zg doctor")

    end_long_chunk(site, "h1")
    until(
        "the worker has restarted",
        lambda: has_new_build(site, "h1") and len(ann.nodes("worker")) == hosts,
        ignoring=CommandFailed,
    )
    pids = {node["pid"] for node in ann.nodes()}
    assert "upgrading" not in ann.succeeds("zg up").error
    assert {node["pid"] for node in ann.nodes()} == pids

    # After a crash, the old supervisor starts the new program.
    crashed = worker(ann, "h1")["pid"]
    site.hosts["h1"].owner.ok(f"kill -KILL {crashed}")
    until("the worker is back", lambda: worker(ann, "h1")["pid"] != crashed)
    assert has_new_build(site, "h1")
    ann.ok("zg -q run --node h1 -- echo again", "again\n")

    install_older(programs, site.laptop)
    for command in ["up", "down"]:
        ended = ann.run(f"zg {command}")
        assert ended.code == 1 and "never downgraded" in ended.output + ended.error, ended
    site.hosts["h1"].owner.ok(f"{STATE}/h1/zg master --build | grep -F .new")


def test_an_upgrade_waits_for_a_server_that_is_down(start_site, programs):
    site = start_site(3)
    ann = site.ann
    ann.ok("zg up h1 h2 h3")
    site.cut_power(site.hosts["h3"])
    until(
        "the doctor names the machine once",
        lambda: (
            [(what, step[:6]) for what, step in problems(ann)]
            == [("stopped or unreachable: h3", "zg up.")]
        ),
        show=lambda: problems(ann),
    )

    install_newer(programs, site.laptop)
    ann.fails("zg up", "without the server on h3", "zg down h3")
    ann.ok("zg -q run -- echo still", "still\n")

    # It comes back without its master.
    site.restore_power(site.hosts["h3"])
    site.hosts["h3"].owner.ok(f"rm -r {STATE}/h3/server/master")
    ann.ok("zg up")
    assert all(has_new_build(site, name) for name in site.hosts)
    assert len(ann.nodes("master")) == 3

    ann.ok("zg down")
    assert [step.count("zg up") for _, step in problems(ann)] == [1]


@pytest.mark.parametrize("lost", ["nothing", "master/log", "master"])
def test_a_restored_cluster_runs_again(start_site, lost):
    site = start_site(3)
    ann = site.ann
    ann.ok("zg up h1 h2 h3 --dir /var/tmp/disk")
    ann.ok("zg -q run --name kept -- seq 100000 > expected && zg backup cluster.backup")
    ann.ok("zg -q run --name later -- true")
    storage = {node["id"] for node in ann.nodes("storage")}

    # A backup has the key of the leader only.
    leader = next(node["name"] for node in ann.nodes("master") if node["is_leader"])
    name = leader if lost == "master" else "h1"
    ann.ok("zg down")
    for host in site.hosts.values():
        host.owner.ok(f"rm -rf /var/tmp/disk/*/server/{lost}")

    ann.ok(f"ssh {name} 'cat > backup' < cluster.backup")
    assert "run zg up" in site.hosts[name].owner.ok(f"{STATE}/{name}/zg restore backup")
    ann.ok("zg up")
    assert sorted(node["name"] for node in ann.nodes("master")) == ["h1", "h2", "h3"]
    assert {node["id"] for node in ann.nodes("storage", state=None)} == storage
    ann.ok("zg logs kept | cmp - expected")
    ann.fails("zg logs later", "later")
    assert problems(ann) == []


def test_a_share_is_set_changed_and_remembered(start_site):
    site = start_site(2)
    ann = site.ann
    h2 = site.hosts["h2"]
    SimulatedGpus(h2, used=[0, 0])

    def share(name):
        node = worker(ann, name)
        return node["cpus"], node["memory_bytes"], node["gpus"]

    ann.ok("zg up h1")
    cpus, memory, _ = share("h1")
    for option in ["--cpus 4000", "--mem 900T"]:
        ann.fails(f"zg up h2 {option}", "h2: ", "is more than the")
    ann.fails("zg up h2 --mem 32", "--mem")
    assert "h2" not in ann.ok("zg up")

    ann.ok("zg up h2 --cpus 1 --mem 1G --gpus 1")
    assert [share("h1"), share("h2")] == [(cpus, memory, 0), (1, 1 << 30, 1)]

    start_long_chunk(ann, "h2")
    ann.notes("zg up h2 --mem 2G", "on h2 when the running chunks have ended")
    ann.ok("zg submit --no-input --name pinned --node h2 -- true")
    until("explain names h2", lambda: "h2 (restarting)" in ann.ok("zg explain pinned"))
    end_long_chunk(site, "h2")
    until("the share has changed", lambda: share("h2") == (1, 2 << 30, 1))

    ann.ok("zg down")
    h2.owner.ok(f"chmod -R u+rwX {STATE} && rm -r {STATE}")
    ann.ok("zg up")
    assert share("h2") == (1, 2 << 30, 1)

    ann.ok("zg up h2 --cpus all --mem all --gpus all")
    assert share("h2") == (cpus, memory, 2)

    # A worker that was stopped on purpose is not restarted.
    h2.owner.ok(f"kill {worker(ann, 'h2')['pid']}")
    until("nothing runs on h2", lambda: not site.traces()["h2"][1])
    assert [what for what, _ in problems(ann)] == ["stopped or unreachable: h2"]
