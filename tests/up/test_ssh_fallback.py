"""A laptop connects to each address directly if it can, and through ssh otherwise."""

import pytest

from lab import CommandFailed, SshSite, until

pytestmark = pytest.mark.slow

RECORDING_SSH = """#!/bin/sh
echo "$*" >> ~/ssh_calls
exec /usr/bin/ssh "$@"
"""
ASKPASS = """#!/bin/sh
echo asked >> ~/prompts
echo secret
"""
CLOSE_SSH = """for socket in /tmp/ziggurat-ssh-$(id -u)/*; do
    [ -S $socket ] && /usr/bin/ssh -S $socket -O exit any
done; true"""
COPY = "zg -q run --get . -- cp data copy && cat copy && rm copy"
FIND_AGENT = "pgrep -f 'serve-files --[f]oreground'"
READ_URL = "/usr/bin/python3 -c 'import sys, urllib.request as r; print(r.urlopen(sys.argv[1]))'"


@pytest.fixture
def site(programs):
    """Three servers, and a laptop that reaches them directly and has no ssh connection."""
    with SshSite(programs, 3) as site:
        ann = site.ann
        ann.ok("zg up h1 h2 h3")
        ann.write({"data": "hello\n", "../bin/ssh": RECORDING_SSH, "../bin/askpass": ASKPASS})
        ann.variables["PATH"] = f"{ann.home}/bin:{ann.variables['PATH']}"
        close_ssh(ann)
        yield site


def close_ssh(ann):
    ann.stop_serving_files()
    ann.ok(CLOSE_SSH)
    ann.ok(": > ~/ssh_calls; : > ~/prompts")


def drop(site, *rules):
    """Replaces the laptop's firewall with one that drops the packets that match any rule."""
    lines = "".join(f"oifname eth0 {rule} drop\n" for rule in rules)
    chain = f"chain out {{\ntype filter hook output priority 0\n{lines}}}"
    site.laptop.root.ok(f"nft -f - <<'END'\nflush ruleset\ntable inet wall {{\n{chain}\n}}\nEND")


def ports_of(site, name):
    return f"ip daddr {site.hosts[name].address} tcp dport != 22"


def leader_and_followers(ann):
    masters = sorted(ann.nodes("master"), key=lambda node: not node["is_leader"])
    return [node["name"] for node in masters]


def test_a_laptop_moves_between_networks_without_a_command(site):
    ann = site.ann
    ann.ok(COPY, "hello\n")
    ann.ok("cat ~/ssh_calls", "")

    # Only one follower is in reach.
    leader, hidden, _ = leader_and_followers(ann)
    drop(site, ports_of(site, leader), ports_of(site, hidden))
    ann.ok(COPY, "hello\n")
    assert f"-W {site.hosts[leader].address}:" in ann.ok("cat ~/ssh_calls")
    assert "no problems" in ann.ok("zg doctor")
    ann.ok("zg up")

    # At home, the address of the leader belongs to another cluster.
    drop(site, "tcp dport != 22")
    address = site.hosts[leader].address
    site.laptop.root.ok(f"ip address add {address}/32 dev lo")
    stranger = site.laptop.shell("stranger", "mal").start("server", "zg server init", "ready:")
    close_ssh(ann)
    ann.ok(COPY, "hello\n")
    stranger.terminate()
    site.laptop.root.ok(f"ip address del {address}/32 dev lo")

    # The first ssh host stops responding, while its shared connection is open.
    drop(site, "tcp dport != 22", f"ip daddr {site.hosts['h1'].address}")
    ann.ok(COPY, "hello\n")

    drop(site)
    close_ssh(ann)
    ann.ok(COPY, "hello\n")
    ann.ok("cat ~/ssh_calls", "")


def test_ssh_asks_only_when_a_command_needs_it(site):
    ann = site.ann
    ann.ok("ssh-keygen -q -p -N secret -f ~/.ssh/id_ed25519")
    ann.variables |= {"SSH_ASKPASS": f"{ann.home}/bin/askpass", "SSH_ASKPASS_REQUIRE": "force"}

    # The leader is out of reach. Then only the ports of the masters are open.
    leader = leader_and_followers(ann)[0]
    for rule in [ports_of(site, leader), "tcp dport != { 22, 7001 }"]:
        drop(site, rule)
        ann.ok("date +%N > new && zg file put new")
        ann.ok(COPY, "hello\n")
        ann.ok("cat ~/prompts", "asked\n")
        close_ssh(ann)

    # A server that is down is no reason to ask, or to repeat a login that has been denied.
    drop(site)
    site.cut_power(site.hosts[leader])
    until("the server is lost", lambda: ann.nodes("storage", "lost"), ignoring=CommandFailed)
    for _ in range(3):
        assert ann.succeeds("zg node list").error == ""
    ann.ok(COPY, "hello\n")
    ann.ok("cat ~/prompts", "")


def test_a_laptop_recovers_from_losing_its_network(site):
    ann = site.ann
    drop(site, "tcp dport != 22")
    read_status = f"{READ_URL} {ann.start_ui()}api/v1/jobs"
    ann.ok(read_status)
    ann.ok("zg submit --name waiting --hold -- cat data")
    agent = until("files are served", lambda: ann.run(FIND_AGENT).output)

    drop(site, "meta l4proto tcp")
    ann.fails("zg list", "no master answered")
    until("ssh has given up", lambda: ann.run("pgrep -f '^ssh: .*[m]ux'").code == 1)

    # The dashboard logs in again by itself, and the process that serves files has survived.
    drop(site, "tcp dport != 22")
    until("the dashboard responds", lambda: ann.ok(read_status), ignoring=CommandFailed)
    ann.ok(FIND_AGENT, agent)
    ann.ok("zg job release waiting")
    ann.ok("zg -q wait waiting && zg logs waiting", "hello\n")
