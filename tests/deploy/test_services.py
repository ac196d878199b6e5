"""Installs the Debian package in a container with systemd, and runs a cluster as units."""

import shutil

import pytest

from lab import until
from site_of_test import run

pytestmark = pytest.mark.packages

SHOW = "systemctl show --value --property"


def prepare(site):
    system = site.cache / "systemd"
    if not (system / "etc/machine-id").exists():
        shutil.rmtree(system, ignore_errors=True)
        system.parent.mkdir(exist_ok=True)
        run(
            "mmdebstrap",
            "--quiet",
            "--variant=apt",
            "--include=systemd,dbus,libpam-systemd",
            "bookworm",
            system,
        )
    run("cp", "-a", system, site.directory / "root")
    shutil.copy(site.package("*.deb"), site.directory / "root/ziggurat.deb")


def test_the_deb_runs_and_upgrades_as_systemd_units(site):
    prepare(site)
    host = site.shell("host")
    options = (
        "--quiet --boot --register=no --keep-unit --console=passive --resolv-conf=off "
        "--directory ../root"
    )
    container = host.start("nspawn", f"systemd-nspawn {options}")

    find = 'pgrep --parent "$(pgrep --oldest --exact systemd-nspawn)" --exact systemd'
    init = until("systemd runs", lambda: host.run(find).output.strip())
    inside = ["nsenter", "--target", init, "--all", "--wdns=/tmp"]
    root = site.shell("inside", prefix=inside, HOME="/root", PATH="/usr/bin:/usr/sbin")
    until(
        "it has booted",
        lambda: root.run("systemctl is-system-running").output.strip() in ("running", "degraded"),
    )

    try:
        check_units(root, inside)
        check_upgrade(root)
    finally:
        container.terminate()
        container.wait(timeout=150)


def check_units(root, inside):
    root.ok("dpkg --install /ziggurat.deb; zg server init --service --address 127.0.0.1")
    root.ok(
        "zg invite worker --uses 2; zg invite master; "
        "zg join worker.invitation --service --label 'site=north'"
    )
    assert root.ok("zg run --require site=north -- echo hello") == "hello\n"
    assert "a test job succeeded on 1 worker" in root.ok("zg doctor")
    # Debian 12 has no AppArmor 4.
    root.ok("test ! -e /etc/apparmor.d/ziggurat")
    root.fails("zg join worker.invitation --service --dir /srv/other", "is not for /srv/other")

    # The server sees the machine read-only, except for its directory.
    as_server = f"nsenter --mount --target {root.nodes('master')[0]['pid']}"
    root.fails(f"{as_server} touch /etc/from-server", "Read-only file system")

    pids = [node["pid"] for node in root.nodes()]
    root.ok(
        "systemctl kill --signal=HUP ziggurat-server; "
        "systemctl kill --kill-whom=main --signal=HUP ziggurat-worker"
    )
    assert (
        root.ok("zg run -- echo hello") == "hello\n"
        and [node["pid"] for node in root.nodes()] == pids
    )
    root.ok(f"kill -9 {root.nodes('storage')[0]['pid']}")

    def warnings():
        return root.ok("journalctl --unit ziggurat-server --priority warning --output cat")

    until("the journal has a warning", lambda: "storage exited (signal 9)" in warnings())
    assert "leading in term" not in warnings() and "leading in term" in root.ok(
        "journalctl --unit ziggurat-server"
    )

    root.ok("zg join master.invitation --service --name second")
    until("the second master votes", lambda: len(root.nodes("master")) == 2)
    root.ok("zg node remove-master second")
    until("it has ended", lambda: root.ok(f"{SHOW} ActiveState ziggurat-master") == "failed\n")
    assert (
        root.ok(f"sleep 3; {SHOW} NRestarts ziggurat-master; {SHOW} ExecMainStatus ziggurat-master")
        == "0\n78\n"
    )

    root.ok("useradd --create-home --uid 1000 ann; install --owner=ann worker.invitation /home/ann")
    # Without polkit, only root can turn lingering on.
    root.ok("systemctl start user@1000")
    variables = {"HOME": "/home/ann", "PATH": "/usr/bin", "XDG_RUNTIME_DIR": "/run/user/1000"}
    ann = root.machine.shell(
        "ann", prefix=[*inside, "--setuid=1000", "--setgid=1000"], USER="ann", **variables
    )
    until("her systemd runs", lambda: ann.run("systemctl --user show-environment").code == 0)
    join = "zg join ~/worker.invitation --service --name hers"
    assert "loginctl enable-linger 1000" in ann.ok(f"{join} 2>&1")
    assert len(root.nodes("worker")) == 2
    root.ok("loginctl enable-linger ann")

    unit = f"ziggurat-worker-{ann.ok('uname -n').strip().split('.')[0]}"
    ann.ok(join)
    assert ann.ok(f"systemctl --user is-active {unit}") == "active\n"

    assert root.ok("zg run --node hers -- id -u") == "1000\n"


def check_upgrade(root):
    """Follows doc/operations/upgrades.md while a chunk runs.

    The next build is this one with a suffix.
    """
    root.ok("zg submit --require site=north -- sleep 1h")
    until("the chunk runs", lambda: root.run("pidof sleep").code == 0)
    chunk = root.ok("pidof sleep")

    root.ok(
        "cp /usr/bin/zg /usr/bin/zg.new; printf '\\nbuild suffix: next' >>/usr/bin/zg.new; "
        "mv /usr/bin/zg.new /usr/bin/zg"
    )
    root.ok("systemctl restart ziggurat-server")
    until(
        "the next build is ready",
        lambda: "is ready on 1 of 1 masters" in str(root.run("zg status")),
    )
    root.ok("zg cluster upgrade")
    assert root.ok("zg master --build") in root.ok("zg status")
    assert root.ok("zg run --node hers -- echo after") == "after\n"
    assert root.ok("pidof sleep") == chunk

    root.ok("zg job cancel all; zg node restart --all --wait")
    for node in root.nodes("worker"):
        assert root.ok(f"/proc/{node['pid']}/exe master --build").endswith(".next\n"), node
    assert root.ok("zg run -- echo restarted") == "restarted\n"
    assert root.ok(f"{SHOW} NRestarts ziggurat-worker") == "0\n"
