"""`zg down HOST`, on machines that have nothing but a real sshd."""

import re
import signal

import pytest

from lab import CommandFailed, until
from lab.ssh import PURGE, lines_of
from test_up import names

pytestmark = pytest.mark.slow

LOGIN = "~/.config/ziggurat/clusters/up/cluster.toml"
REMOVED = "removed from the cluster, stopped and deleted"


def machines(ann):
    return sorted({node["name"] for node in ann.nodes(state=None)})


def node_id(ann, name, role):
    return next(node["id"] for node in ann.nodes(role, None) if node["name"] == name)


def wait_until_running(ann, job):
    until(f"{job} runs", lambda: ann.json(f"chunk list {job}", "chunks")[0]["state"] == "running")


@pytest.mark.parametrize("options", [{}, {"only_ssh": True}], ids=["direct", "through_ssh"])
def test_the_only_server_hands_over_during_a_sweep(start_site, options):
    site = start_site(2, **options)
    ann = site.ann
    before = site.traces()
    ann.ok("zg up h1 h2")
    ann.ok("zg -q run --name kept -- seq 100000 > /dev/null")

    ann.fails("zg down h2 h7", "no machine 'h7'", "h1, h2")
    ann.fails("zg down h1 h2", "the last server")
    ann.fails("zg down h2 --purge", "zg down h2")
    ann.fails("zg node remove h2", "zg down h2")
    assert len(ann.nodes()) == 5

    job = ann.start("job", "zg run --array 1-30 --keep-order --shell 'sleep 1; echo x{}' -I {}")
    until("chunks have finished", lambda: "x2" in ann.log("job"))
    assert lines_of(ann.ok("zg down h1")) == {"h1": REMOVED}
    assert site.traces()["h1"] == before["h1"]
    assert job.wait(300) == 0, ann.log("job")
    assert re.findall(r"^x(\d+)$", ann.log("job"), re.M) == [str(n) for n in range(1, 31)]

    login = ann.ok(f"cat {LOGIN}")
    assert site.hosts["h1"].address not in login and '"h1"' not in login, login
    site.cut_power(site.hosts["h1"])
    assert machines(ann) == ["h2"]
    assert sorted(key["role"] for key in ann.json("key list", "keys")) == [
        "client",
        "gateway",
        "loadbalancer",
        "master",
        "storage",
        "worker",
    ]
    ann.ok("zg logs kept | wc -l", "100000\n")
    assert list(lines_of(ann.ok("zg up"))) == ["h2"]
    ann.fails("zg down h2", "the last server")


def test_a_worker_that_was_stopped_finds_the_successor_of_the_only_server(start_site):
    site = start_site(3)
    ann = site.ann
    ann.ok("zg up h1 h2 h3 --servers 1 && zg down")

    ann.notes("zg down h1", "starting the servers")
    assert list(lines_of(ann.ok("zg up"))) == ["h2", "h3"]
    ann.ok("zg -q run --node h3 -- hostname", "h3\n")


def test_it_waits_for_chunks_can_be_undone_and_requeues_with_now(start_site):
    site = start_site(2)
    ann = site.ann
    before = site.traces()
    ann.ok("zg up h1 h2")
    ann.ok("zg node drain " + node_id(ann, "h1", "worker"))
    ann.ok("zg submit --name long --shell '[ $(hostname) = h1 ] || sleep 1000'")
    wait_until_running(ann, "long")
    ann.ok("zg node undrain " + node_id(ann, "h1", "worker"))
    number = ann.json("job info long", "job")["number"]

    down = ann.start("down", "zg down h2", "zg down --now h2")
    assert f"the chunks on h2: {number}.0" in ann.log("down") and "zg up h2" in ann.log("down")
    down.send_signal(signal.SIGINT)
    down.wait()
    assert [node["name"] for node in ann.nodes(state="draining")] == ["h2"]
    ann.ok("zg up h2")
    assert names(ann, "worker") == ["h1", "h2"]

    # The job has no retries.
    assert lines_of(ann.ok("zg down --now h2")) == {"h2": REMOVED}
    ann.ok("zg wait long")
    assert machines(ann) == ["h1"]
    assert site.traces()["h2"] == before["h2"]


def test_an_unreachable_machine_is_removed_and_cleaned_later(start_site):
    site = start_site(4)
    ann = site.ann
    before = site.traces()
    ann.ok("zg up h1 h2 h3")
    ann.ok("zg -q run --name kept -- seq 100000 > /dev/null")

    site.cut_power(site.hosts["h3"])
    until("h3 is lost", lambda: len(ann.nodes(state="lost")) == 4, ignoring=CommandFailed)
    ann.fails("zg down h2", "not a majority")
    assert not ann.nodes(state="draining")

    ann.fails("zg down h3", "files remain on h3")
    assert machines(ann) == ["h1", "h2"]
    assert list(lines_of(ann.ok("zg up h4"))) == ["h1", "h2", "h4"]

    # A machine that comes back starts with empty directories.
    site.restore_power(site.hosts["h3"])
    assert lines_of(ann.ok("zg up h3"))["h3"].startswith("worker up")

    # h2 keeps running, but admits no login.
    site.hosts["h2"].owner.ok("mv .ssh/authorized_keys .ssh/away")
    site.hosts["h2"].root.ok("kill $(pgrep -f '^sshd.*: [a]nn')")
    ann.fails("zg down h2", "files remain on h2")
    assert machines(ann) == names(ann, "master") == ["h1", "h3", "h4"]
    ann.ok("zg logs kept | wc -l", "100000\n")

    site.hosts["h2"].owner.ok("mv .ssh/away .ssh/authorized_keys")
    assert lines_of(ann.ok("zg down h2")) == {"h2": REMOVED}
    assert site.traces()["h2"] == before["h2"]

    site.cut_power(site.hosts["h4"])
    ann.fails("zg down h4", "files remain on h4")
    site.restore_power(site.hosts["h4"])
    ann.ok(PURGE)
    assert site.traces() == before


def test_the_only_replica_of_a_file_is_not_given_up(start_site):
    site = start_site(3)
    ann = site.ann
    ann.ok("zg up h1 h2 h3")
    others = [node for node in ann.nodes("storage") if node["name"] != "h3"]
    for node in others:
        site.hosts[node["name"]].owner.ok(f"kill -STOP {node['pid']}")
    until("only h3 stores files", lambda: len(ann.nodes("storage", "lost")) == 2)
    ann.ok("head -c 1000000 /dev/urandom > data && zg file put data")
    site.cut_power(site.hosts["h3"])
    for node in others:
        site.hosts[node["name"]].owner.ok(f"kill -CONT {node['pid']}")
    until(
        "only h3 is lost",
        lambda: [node["name"] for node in ann.nodes(state="lost")] == ["h3"] * 4,
        ignoring=CommandFailed,
    )

    ann.fails("zg down h3", "that no other node has", "zg node remove --force h3")
    assert len(ann.nodes(state="lost")) == 4

    assert "zg down h3" in ann.ok("zg node remove --force h3")
    ann.fails("zg down h3", "files remain on h3")
    assert machines(ann) == ["h1", "h2"]
