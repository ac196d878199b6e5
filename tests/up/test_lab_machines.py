"""`zg up` on the machines of a lab: firewalls, jump hosts, and other people."""

import re

import pytest

from lab import until
from lab.gpus import SimulatedGpus
from lab.ssh import PURGE, lines_of
from lab.versions import install_newer

CHUNKS = 3000
# The sweep is slow until the test has made all its changes.
SWEEP = f"""zg submit --no-input --name sweep --array 1-{CHUNKS} --cpus 1 --shell \
    '[ -e /opt/end ] || sleep 3; echo $ZG_CHUNK'"""


def servers_of(person):
    return sorted(node["name"] for node in person.nodes("master"))


@pytest.mark.slow
def test_a_sweep_survives_a_week_of_changes_to_five_unlike_machines(start_site, programs):
    site = start_site(6)
    ann = site.ann
    site.admit_only_ssh(site.hosts["h1"])
    site.put_behind(site.hosts["h3"], jump_host=site.hosts["h2"])
    SimulatedGpus(site.hosts["h5"], used=[23_000, 0])
    bob = site.add_colleague("bob")
    before = site.traces()

    up = ann.run("zg up h1 h2 h3 h4 h5")
    assert up.code == 0 and "a test job succeeded on 5 workers" in up.error, up
    assert servers_of(ann) == ["h2", "h3", "h4"]
    ann.ok("zg -q run --gpus 1 -- printenv CUDA_VISIBLE_DEVICES", "GPU-1\n")

    ann.ok(SWEEP)
    ann.ok("zg down h2 --now")
    assert servers_of(ann) == ["h3", "h4", "h5"]
    ann.ok("zg up h6 --cpus 1")

    install_newer(programs, site.laptop)
    ann.ok("zg up")
    assert ann.json("status", "status")["build"].endswith(".new")

    for host in site.hosts.values():
        site.cut_power(host)
    for host in site.hosts.values():
        site.restore_power(host)
    ann.ok("zg up")

    assert 0 < ann.json("job info sweep", "job")["chunks"]["finished"] < CHUNKS
    for host in site.hosts.values():
        host.root.ok("touch /opt/end")
    ann.ok("zg wait sweep")
    ann.ok("zg logs sweep", "".join(f"{number}\n" for number in range(1, CHUNKS + 1)))

    assert "zg up HOST" in ann.ok("zg user add bob")
    bob.write({"invitation": ann.ok("cat bob.invitation")})
    bob.ok("zg login invitation --via h4 && rm invitation")
    bob.notes("zg submit --name first -- whoami", "zg up HOST")
    bob.fails("zg up", "zg up HOST")
    bob.fails("zg up h1 --servers 1", "only workers")
    assert list(lines_of(bob.ok("zg up h1 h4"))) == ["h1", "h4"]
    bob.ok("zg wait first > /dev/null && zg logs first", "bob\n")

    bob.ok(PURGE)
    assert len(ann.nodes("worker", state=None)) == 5
    bob.ok("zg logs first", "bob\n")

    ann.ok(PURGE)
    assert site.traces() == before


@pytest.mark.slow
def test_a_machine_that_only_dials_out_is_a_worker_or_is_left_unchanged(start_site):
    site = start_site(3)
    ann = site.ann
    site.admit_only_ssh(site.hosts["h1"])
    site.admit_only_ssh(site.hosts["h3"])
    site.allow_only_ssh_out(site.hosts["h3"])
    before = site.traces()

    ann.fails("zg up h1 h2 h3 --servers 3", "--servers 3", "h2, h3 cannot connect to h1")
    assert site.traces() == before

    up = ann.run("zg up h1 h2 h3")
    assert up.code == 1 and "has one server" in up.error, up
    assert "cannot connect to the ports 7001 to 7299 of h2" in lines_of(up.output)["h3"]
    assert servers_of(ann) == ["h2"]
    assert site.traces()["h3"] == before["h3"]
    assert list(lines_of(ann.ok("zg up"))) == ["h1", "h2"]

    site.give_ssh_key(site.hosts["h3"])
    before["h3"] = site.traces()["h3"]
    assert "through ssh" in lines_of(ann.ok("zg up h3"))["h3"]
    ann.write({"data": "x"})
    ann.ok("zg -q run --node h3 --shell 'cat data; hostname'", "xh3\n")

    ann.ok(PURGE)
    assert site.traces() == before
    until("its ssh has ended", lambda: site.hosts["h3"].root.run("pgrep -x ssh").code == 1)


@pytest.mark.slow
def test_a_server_that_fails_to_join_is_rolled_back_and_another_takes_its_place(start_site):
    site = start_site(4)
    ann = site.ann
    eve = site.hosts["h2"].shell("eve", "eve")
    eve.ok("mkdir -m 777 /var/tmp/ziggurat-h2 && touch /var/tmp/ziggurat-h2/CREATED")
    before = site.traces()

    up = ann.run("zg up h1 h2 h3 h4 --dir /var/tmp")
    assert up.code == 1 and "belongs to another user" in lines_of(up.output)["h2"], up
    assert servers_of(ann) == ["h1", "h3", "h4"]
    assert not re.search(r"\bh2\b", ann.ok("zg node list"))
    assert site.traces()["h2"] == before["h2"]

    # The directory is checked again at each start.
    ann.ok("zg down")
    site.hosts["h4"].root.ok("chown 4321 /var/tmp/ziggurat-h4")
    assert "belongs to another user" in lines_of(ann.run("zg up").output)["h4"]
