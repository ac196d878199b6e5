"""`zg up` and `zg down`, on machines that have nothing but a real sshd."""

import json
import re

import pytest

from lab import CommandFailed, Person, until
from lab.software import copy_programs
from lab.ssh import PURGE, lines_of

STATE = "~/.local/state/ziggurat/up"
READ_SOCKET = """#!/usr/bin/python3
import socket, sys
connection = socket.socket(socket.AF_UNIX)
connection.settimeout(2)
connection.connect("\\0" + sys.argv[1])
print(connection.recv(1))
"""
# At SIGTERM, the first attempt exits as if it had succeeded.
TRAPPING = """test $ZG_ATTEMPT = 1 || exec echo complete
trap 'echo truncated; exit 0' TERM
sleep 2
sleep 1000 & wait
"""
# Signals each process of the worker slowly, in the order of their starts, as a shutdown does. The
# worker comes last, so that only the slot process can tell what has ended the program.
SHUT_DOWN = """below() { for child in $(pgrep -P $1); do echo $child; below $child; done; }
supervisor=$(pgrep -f 'up-agent --supervis[e]')
worker=$(pgrep -P $supervisor)
for process in $(below $worker) $worker $supervisor; do kill $process 2> /dev/null; sleep 0.05; done
while pgrep -f 'up-agent --supervis[e]'; do sleep 0.1; done
"""


def names(ann, role):
    return sorted(node["name"] for node in ann.nodes(role))


def forget_cluster(ann):
    """Makes the laptop another computer of Ann's."""
    ann.ok("rm -r ~/.config/ziggurat")


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [{}, {"shares_home": True, "only_ssh": True}],
    ids=["own_homes", "shared_home_through_ssh"],
)
def test_five_machines_take_one_command_and_survive_the_first(start_site, options):
    site = start_site(5, **options)
    ann = site.ann
    before = site.traces()
    ann.fails("zg run -- true", "zg up")

    up = ann.run("zg up h1 h2 h3 h4 h5")
    assert up.code == 0 and "a test job succeeded on 5 workers" in up.error, up
    assert [line.split(" up,")[0] for line in lines_of(up.output).values()] == [
        *["server and worker"] * 3,
        *["worker"] * 2,
    ]
    assert ("h1, h2, h3 share a file system" in up.error) == ("shares_home" in options), up
    servers = re.findall(r"^(\S+) +server,worker +up", ann.ok("zg node list"), re.M)
    assert sorted(servers) == ["h1", "h2", "h3"]

    ann.write({"data": "x"})
    job = ann.start(
        "job", "zg run --array 1-60 --keep-order --shell 'sleep 1; cat data; echo {}' -I {}"
    )
    until("chunks have finished", lambda: "x3" in ann.log("job"))
    site.cut_power(site.hosts["h1"])
    assert job.wait(300) == 0, ann.log("job")
    assert re.findall(r"^x(\d+)$", ann.log("job"), re.M) == [str(n) for n in range(1, 61)]

    site.restore_power(site.hosts["h1"])
    ann.ok("zg up")
    assert len(names(ann, "master")) == 3 and len(names(ann, "worker")) == 5

    ann.fails("zg down --purge", "nothing was stopped or deleted")
    ann.ok(PURGE)
    assert site.traces() == before
    assert not (ann.home / ".config/ziggurat").exists()
    ann.fails("zg run -- true", "zg up")


@pytest.mark.slow
def test_a_second_run_adds_machines_and_fixes_what_is_lost(start_site):
    site = start_site(4)
    ann = site.ann
    ann.ok("zg up h1 h2 --dir /var/tmp/new/disk")
    assert names(ann, "master") == ["h1"]
    ann.ok("zg -q run --exclude-node h1 --array 1-4 -- hostname", "h2\n" * 4)
    ann.notes("zg run --exclude-node h9 -- true", "no machine has the name 'h9'")
    ann.ok("zg node drain h1")
    assert re.search(r"^h1 +server,worker +worker:draining", ann.ok("zg node list"), re.M)
    ann.ok("zg node undrain h1")
    ann.ok("zg -q run --name kept -- echo result", "result\n")

    ann.ok("zg up h3")
    assert names(ann, "master") == ["h1", "h2", "h3"]
    until(
        "all files have two copies",
        lambda: not ann.json("status", "status")["under_replicated_files"],
    )

    # The initial master loses its disk, and another machine everything in its home.
    old_ids = {node["id"] for node in ann.nodes()}
    assert set(lines_of(ann.ok("zg down")).values()) == {"stopped"}
    assert all(not processes for _, processes in site.traces().values())
    ann.fails("zg list", "zg up")
    site.hosts["h1"].owner.ok("rm -r /var/tmp/new")
    site.hosts["h2"].owner.ok(f"chmod -R u+rwX {STATE} && rm -r {STATE}")

    ann.notes("zg up", "h1 joins as a server")
    nodes = ann.nodes(state=None)
    assert len(nodes) == 12 and all(node["state"] == "up" for node in nodes)
    assert sorted((node["name"], node["role"]) for node in nodes if node["id"] not in old_ids) == [
        ("h1", "loadbalancer"),
        ("h1", "master"),
        ("h1", "storage"),
        ("h2", "worker"),
    ]
    ann.ok("zg logs kept", "result\n")

    # A dead server is removed with one command, and the next machine takes its place.
    keys = len(ann.json("key list", "keys"))
    ann.fails("zg node remove --force h3", "is running", "zg down h3")
    site.cut_power(site.hosts["h3"])
    until("h3 is lost", lambda: len(ann.nodes(state="lost")) == 4, ignoring=CommandFailed)
    ann.fails("zg down h3", "files remain on h3")
    assert "h3" not in ann.ok("zg node list")
    assert len(ann.json("key list", "keys")) == keys - 5
    ann.notes("zg up h4", "h4 joins as a server")

    site.restore_power(site.hosts["h3"])
    site.hosts["h4"].owner.ok("touch /var/tmp/new/hers")
    ann.ok(PURGE)
    site.hosts["h4"].owner.ok("find /var/tmp/new", "/var/tmp/new\n/var/tmp/new/hers\n")
    site.hosts["h2"].owner.ok("ls /var/tmp", "")


@pytest.mark.slow
def test_it_never_creates_a_second_cluster(start_site):
    site = start_site(3)
    ann = site.ann
    ann.ok("zg up h1 h2")
    ann.ok("zg submit --name kept -- true")

    # The only server is down, or this computer has forgotten the cluster.
    site.cut_power(site.hosts["h1"])
    ann.fails("zg up h3", "h1: failed", "no leader")
    site.restore_power(site.hosts["h1"])
    forget_cluster(ann)
    ann.fails("zg up h2 h3", "h2 is a worker of a cluster")

    ann.ok("zg up h2 h1")
    ann.ok("zg wait kept")

    ann.ok("zg down")
    for name in ["h1", "h2"]:
        site.hosts[name].owner.ok(f"chmod -R u+rwX {STATE} && rm -r {STATE}")
    ann.fails("zg up", "no leader", "zg down --purge")
    assert all(not processes for _, processes in site.traces().values())


@pytest.mark.slow
def test_another_name_or_a_shared_home_hides_no_cluster(start_site):
    site = start_site(3, shares_home=True)
    ann = site.ann
    ann.ok("zg up h1 h2 --dir /var/tmp/disk")
    ann.fails("zg up bob@h1", "bob@h1 is in the cluster as h1")

    forget_cluster(ann)
    for name in ["h1", "h2"]:
        ann.fails(f"zg up {site.hosts[name].address}", f"the same machine as {name}")
    ann.fails("zg up h3", "h3 shares its home with h1")

    ann.ok("zg up h1 h2")
    assert names(ann, "master") == ["h1"] and len(names(ann, "worker")) == 2


@pytest.mark.ci
def test_a_purge_deletes_all_that_is_ours_and_nothing_else(start_site):
    site = start_site(2)
    ann = site.ann
    before = site.traces()
    ann.ok("echo 'Host *' >> ~/.ssh/config; echo 'RemoteCommand bash' >> ~/.ssh/config")
    for command in ["up", "down --purge"]:
        for directory in [".", "..", "~/thesis"]:
            ann.fails(
                f"echo yes | zg {command} --cluster {directory}", "cannot be used as a cluster name"
            )

    # The run is killed as soon as it has made something.
    up = ann.start("up", "zg up h1 h2 nowhere")
    until("it copies", lambda: site.hosts["h1"].owner.run(f"ls {STATE}/h1").code == 0)
    up.kill()
    up.wait()
    ann.ok(PURGE)
    assert site.traces() == before

    ann.fails("zg up h1 --dir /usr/forbidden", "/usr/forbidden")
    ann.ok("zg up h1 h2")
    site.cut_power(site.hosts["h2"])
    ann.fails(PURGE, "repeat: zg down --purge")
    ann.fails("zg up h1", "has not been deleted yet on h2")
    site.restore_power(site.hosts["h2"])
    ann.ok(PURGE)
    assert site.traces() == before


@pytest.mark.slow
def test_a_server_that_forwards_nothing_is_not_called_lost(start_site):
    site = start_site(1, only_ssh=True)
    site.ann.ok("zg up h1 --dir '~/data' && zg down")
    site.hosts["h1"].owner.ok("ls ~/data && sed -i 's/^/no-port-forwarding /' .ssh/authorized_keys")

    up = site.ann.run("zg up")
    assert up.code == 1 and "forwarding" in up.error and "purge" not in up.error, up


@pytest.mark.needs("sudo")
@pytest.mark.slow
def test_a_machine_that_fails_is_named_and_the_others_continue(start_site):
    site = start_site(4)
    ann = site.ann
    before = site.traces()
    site.hosts["h1"].root.ok("mount --bind /dev/null $(realpath /usr/lib/*/libzmq.so.5)")
    site.hosts["h2"].root.write({"uname": "#!/bin/sh\necho Linux riscv64\n"})
    site.hosts["h2"].root.ok("mount --bind uname /usr/bin/uname")
    site.hosts["h3"].owner.write({".bashrc": "printf 'Welcome'"})

    up = ann.run(f"zg up h1 h2 nowhere h3 {site.hosts['h3'].address} h4 --sudo")
    assert up.code == 1 and "with sudo" in up.error and "no machine could" in up.error, up

    site.allow_sudo(site.hosts["h3"])
    up = ann.run(f"zg up h1 h2 nowhere h3 {site.hosts['h3'].address} --sudo")
    lines = lines_of(up.output)
    assert up.code == 1, up
    assert "cannot run this zg" in lines["h1"] and "libzmq" in lines["h1"]
    assert "it is Linux riscv64" in lines["h2"]
    assert "resolve" in lines["nowhere"]
    assert lines[site.hosts["h3"].address] == "failed: it is the same machine as h3"
    assert lines["h3"].startswith("server and worker up")
    assert lines_of(ann.ok("zg up h4"))["h4"].startswith("worker up")

    # Root's worker runs a copy that Ann cannot change, and serves other accounts too.
    root_worker = next(node for node in ann.nodes("worker") if node["name"] == "h3")
    assert root_worker["account"] is None
    program = site.hosts["h3"].root.ok(f"realpath /proc/{root_worker['pid']}/exe").strip()
    site.hosts["h3"].root.ok(f"stat -c %U {program} {program.removesuffix('/zg')}", "root\nroot\n")
    bob = site.laptop.shell("bob", "bob", Person)
    bob.write({"invitation": ann.ok("zg -q user add bob > /dev/null && cat bob.invitation")})
    bob.ok("zg login invitation && rm invitation")
    bob.ok("zg -q run -- hostname", "h3\n")

    # Another computer finds root's worker automatically.
    forget_cluster(ann)
    ann.ok("zg up h3 h4")
    assert names(ann, "worker") == ["h3", "h4"]

    ann.ok(PURGE)
    site.hosts["h3"].owner.ok("rm .bashrc")
    # All workers of root share this directory, so it stays, empty, until the next boot.
    site.hosts["h3"].root.ok("rmdir /run/ziggurat")
    for host in site.hosts.values():
        host.root.ok("rm -rf /run/sudo /var/lib/sudo")
    assert site.traces() == before


@pytest.mark.ci
def test_the_cluster_local_stays_on_loopback_and_keeps_its_jobs(start_site):
    site = start_site(1)
    ann = site.ann

    def listening():
        return {line.split()[3].rsplit(":")[0] for line in ann.ok("ss -ltnH").splitlines()}

    assert list(lines_of(ann.ok("zg up"))) == ["laptop"]
    assert listening() == {"127.0.0.1"}
    ann.ok("zg -q run --name kept -- hostname", "laptop\n")
    ann.fails("zg up --cluster local h1", "cannot have other machines")

    assert list(lines_of(ann.notes("zg up h1", "local still runs, and keeps its jobs"))) == ["h1"]
    assert listening() == {"127.0.0.1"}
    ann.ok("zg -q run --node h1 -- hostname", "h1\n")
    assert json.loads(ann.ok("zg --json down"))["machines"] == [{"name": "h1", "error": None}]

    ann.ok(PURGE)
    ann.fails(PURGE, "nothing was deleted", "--cluster local")
    ann.ok("zg cluster use local > /dev/null && zg logs kept", "laptop\n")
    assert json.loads(ann.ok("zg --json down"))["machines"] == [{"name": "laptop", "error": None}]
    assert listening() == set()


@pytest.mark.ci
def test_a_program_that_exits_with_0_during_a_shutdown_runs_again(start_site):
    ann = start_site(0).ann
    ann.ok("zg up")
    ann.write({"trapping.sh": TRAPPING, "shut_down.sh": SHUT_DOWN})
    ann.ok("zg submit --name trapping -- sh trapping.sh")
    until("the program waits", lambda: ann.run("pgrep -xf 'sleep 1000'").code == 0)

    ann.ok("sh shut_down.sh")
    ann.ok("zg up")

    ann.ok("zg wait trapping")
    ann.ok("zg logs trapping | tail -n 1", "complete\n")


@pytest.mark.ci
@pytest.mark.parametrize("options", ["", pytest.param("--dir /var/tmp/x", marks=pytest.mark.slow)])
def test_a_worker_reads_large_inputs_from_the_storage_node_of_its_machine(start_site, options):
    ann = start_site(0).ann
    ann.ok(f"zg up {options}")
    ann.ok("head -c 9500000 /dev/urandom > data")

    ann.ok("zg -q run -- md5sum data", ann.ok("md5sum data"))

    found = ann.run("find ~/.local ~/.cache /tmp /var/tmp -xdev -size 10M").output
    assert ["/server/storage/" in path for path in found.split()] == [True], found


@pytest.mark.ci
def test_a_user_and_a_worker_come_through_ssh(start_site, programs):
    site = start_site(1, only_ssh=True)
    ann = site.ann
    head = site.hosts["h1"]
    copy_programs(programs, head.bin)

    # Only the far end knows the name of the server.
    head.owner.start("server", "zg server init --address h1", "ready:")
    ann.write(
        {"ann.invitation": head.owner.ok("zg -q user add ann > /dev/null && cat ann.invitation")}
    )
    ann.fails("zg login ann.invitation --via nowhere", "cannot reach nowhere with ssh")
    ann.ok("zg login ann.invitation --via h1 && zg invite worker -o ~/worker.invitation")
    ann.start("worker", "zg join ~/worker.invitation --via h1", "ready:")

    ann.ok("head -c 30000000 /dev/urandom > big")
    ann.ok("zg run --get . -- cp big copy && cmp big copy")
    assert "no problems" in ann.ok("zg doctor")

    # All share one connection, which opens no port here, and starts again by itself.
    assert head.root.log("sshd").count("Accepted publickey") == 1
    ann.ok("ss -ltnH", "")
    ann.ok("kill -KILL $(pgrep -f '^ssh: .*[m]ux|ControlMaster=[y]es')")
    until(
        "the worker has connected", lambda: head.root.log("sshd").count("Accepted publickey") == 2
    )
    ann.ok("zg -q run -- echo again", "again\n")

    mal = site.laptop.shell("mal", "mal")
    tunnels = set(re.findall(r"@(ziggurat-tunnel-\S+)", mal.ok("cat /proc/net/unix")))
    assert tunnels
    # A tunnel that is in use leaves others in its backlog.
    mal.write({"read": READ_SOCKET})
    for tunnel in tunnels:
        assert mal.run(f"./read {tunnel}").output in ("", "b''\n")
