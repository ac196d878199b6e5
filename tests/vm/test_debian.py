"""The README on a real Debian, as root and as a user, in the places where people have accounts."""

import itertools
import time

import pytest

from debian import TIMEOUT, Debian, Session
from lab import CommandFailed, until
from lab.shutdowns import check_no_half_results

pytestmark = pytest.mark.vm

# Ubuntu 24.04 moves a process that creates a user namespace into a profile much like this one.
RESTRICTED = """
profile restricted flags=(attach_disconnected) {
    capability, file, network, ptrace, signal, unix,
    deny mount,
}
"""
# An image without programs, into which `podman run` mounts the machine's /usr.
MAKE_IMAGE = """
cd $(mktemp -d)
mkdir etc root usr var
mkdir -m 1777 tmp var/tmp
cp -a /bin /lib /lib64 . && cp /etc/passwd /etc/group etc
tar -c . | podman import --quiet - empty
"""
REMOVE_ROOTS_CLUSTER = """
systemctl stop 'ziggurat-*'
rm -rf /etc/systemd/system/{,*/}ziggurat-* /var/lib/ziggurat /root/* /root/.config/ziggurat
systemctl daemon-reload
"""

user_numbers = itertools.count(1)


@pytest.fixture(scope="module")
def debian(programs):
    with Debian(programs) as debian:
        yield debian


@pytest.fixture(autouse=True)
def remove_roots_cluster(debian):
    yield
    debian.root.ok(REMOVE_ROOTS_CLUSTER)


@pytest.fixture
def log_in(debian):
    """Creates a user with a home below a directory, and returns her session."""
    name = f"ann{next(user_numbers)}"

    def log_in(homes="/home"):
        debian.root.ok(f"useradd -m -b {homes} -g users -s /bin/bash -p '*' {name}")
        return Session(debian, name)

    yield log_in
    debian.root.run(f"loginctl disable-linger {name}; loginctl kill-user --signal=KILL {name}")


def wait_for_workers(session, count=1):
    until(
        "the workers are up",
        lambda: len(session.nodes("worker")) >= count,
        TIMEOUT,
        ignoring=CommandFailed,
    )
    return session.nodes("worker")


def start_server(session):
    session.ok("zg server init --service")
    session.ok("zg invite worker --uses 9")


def hand_invitation_to(ann):
    ann.machine.root.ok(f"install -m 600 -o {ann.user} worker.invitation ~{ann.user}")


def first_worker(session):
    worker = wait_for_workers(session)[0]
    return session.json(f"node info {worker['id']}", "node")["machine"]


def missing_capabilities(worker):
    return {missing["capability"] for missing in worker["missing_capabilities"]}


def check_first_project(session):
    """Compares the README's example with local runs. Returns the notes of `zg run`."""
    session.ok(
        "cp -r /usr/local/share/first-project . && rm first-project/.*ignore && "
        "echo old > first-project/line.json && "
        "cp -r first-project local"
    )

    # The first run changes an input, and the second creates a file beside inputs.
    for command in ["python3 train.py", "python3 train.py --out data/new.json"]:
        remote = session.run(f"cd first-project && zg run --get . -- {command}")
        assert remote.code == 0, remote
        session.ok(f"cd local && {command}", remote.output)
    session.ok("diff --recursive --exclude __pycache__ local first-project")

    session.ok(
        "cd first-project && zg run --keep-order --each-file 'data/*.csv' -- find {file} -type f",
        session.ok("cd local && find data/*.csv -type f"),
    )
    return remote.error


def check_memory_limit(session):
    """Each process stays below the limit, so only a cgroup stops them."""
    hog = "python3 -c \"import time; data = b'x' * 40_000_000; time.sleep(60)\""
    session.ok(f"cat > hogs << 'END'\nfor _ in 1 2 3 4; do {hog} & done; wait\nEND")
    session.fails("zg run --mem 100M --stdin hogs -- sh", "memory")


def check_survives_logout(ann):
    root = ann.machine.root
    (before,) = wait_for_workers(root)

    ann.log_out()
    state = f"loginctl show-user --value --property State {ann.user}"
    until("she is logged out", lambda: root.run(state).output != "active\n", TIMEOUT)
    # No event shows that systemd will not stop the worker.
    time.sleep(10)

    assert [worker["pid"] for worker in root.nodes("worker")] == [before["pid"]]
    check_first_project(root)


def test_roots_worker_has_every_capability(debian):
    root = debian.root
    root.ok("stat --file-system --format %T /sys/fs/cgroup", "cgroup2fs\n")
    start_server(root)
    root.ok("zg join worker.invitation --service")

    check_first_project(root)
    check_memory_limit(root)
    assert missing_capabilities(first_worker(root)) == set()
    root.ok("zg doctor")


def test_zg_dev_over_ssh_has_every_capability(log_in):
    ann = log_in()
    ann.start("dev", "zg dev", "zg ui")

    check_first_project(ann)
    check_memory_limit(ann)
    worker = first_worker(ann)
    assert missing_capabilities(worker) == set()
    ann.ok(f"ls {worker['mount']}/job")
    ann.ok("zg doctor")


def test_server_and_worker_run_with_a_home_on_nfs(debian, log_in):
    debian.root.ok(
        "mkdir /srv/homes /nfs && "
        "echo '/srv/homes localhost(rw,no_root_squash,no_subtree_check)' > /etc/exports && "
        "systemctl start nfs-server && mount -t nfs4 localhost:/srv/homes /nfs"
    )
    ann = log_in("/nfs")
    ann.ok("stat --file-system --format %T ~", "nfs\n")

    start_server(ann)
    ann.ok("zg join worker.invitation --service")

    check_first_project(ann)
    worker = first_worker(ann)
    assert missing_capabilities(worker) == set()
    ann.ok(f"findmnt --noheadings --output fstype --target {worker['scratch']}", "ext4\n")
    ann.ok("zg doctor")


def test_results_are_right_where_apparmor_denies_mounts(debian, log_in):
    debian.root.ok(f"echo '{RESTRICTED}' | apparmor_parser --replace")
    ann = log_in()
    restricted = "aa-exec --profile restricted --"
    ann.ok(f"{restricted} unshare --user --map-root-user true")
    ann.fails(f"{restricted} unshare --user --map-root-user --mount true", "Permission denied")

    ann.start("dev", f"{restricted} zg dev", "zg ui")

    notes = check_first_project(ann)
    assert "sandbox" in missing_capabilities(first_worker(ann))
    assert "run in a copy" in notes


def test_results_are_right_in_a_plain_podman_container(debian):
    root = debian.root
    root.ok(f"set -e; {MAKE_IMAGE}")
    start_server(root)

    podman = "podman run --rm --interactive --name worker --network host --volume /usr:/usr:ro"
    try:
        root.start("podman", f"{podman} empty zg join - --name boxed < worker.invitation", "ready:")

        notes = check_first_project(root)
        assert {"sandbox", "mount"} <= missing_capabilities(first_worker(root))
        assert "run in a copy" in notes
    finally:
        root.run("podman rm --force --time 0 worker")


def test_a_users_service_survives_her_logout(debian, log_in):
    start_server(debian.root)
    ann = log_in()
    hand_invitation_to(ann)

    ann.ok("zg join worker.invitation --service")

    check_survives_logout(ann)


def test_a_worker_under_nohup_survives_a_logout(debian, log_in):
    start_server(debian.root)
    ann = log_in()
    hand_invitation_to(ann)

    ann.ok("nohup zg join worker.invitation > log 2>&1 &")

    check_survives_logout(ann)


def test_no_stop_of_a_detached_worker_leaves_a_half_result(debian, log_in):
    """She starts it as `zg up` does, but for root's server, which is there to record a result."""
    start_server(debian.root)
    ann = log_in()
    hand_invitation_to(ann)

    def start():
        detach = "env -u XDG_RUNTIME_DIR -u DBUS_SESSION_BUS_ADDRESS ZG_KILL_MODE=detached setsid"
        Session(debian, ann.user).ok(f"{detach} zg join worker.invitation > log 2>&1 &")

    stops = [
        f"loginctl terminate-user {ann.user}",
        f"systemctl stop user-$(id -u {ann.user}).slice",
        f"pkill -u {ann.user}",
        f"setpriv --reuid {ann.user} bash -c 'kill -- -1'",
    ]
    check_no_half_results(debian.root, debian.root, ann.user, start, 2 * stops)


def test_an_acknowledged_job_and_all_units_survive_a_power_cut(debian, log_in):
    start_server(debian.root)
    debian.root.ok("zg join worker.invitation --service --name roots")
    ann = log_in()
    # The kernel may lose the files of `useradd`, which is not ours to test.
    debian.root.ok("sync")
    hand_invitation_to(ann)
    ann.ok("zg join worker.invitation --service --name hers")

    debian.root.ok("echo kept > data && zg submit --name before --hold -- cat data")
    debian.cut_power()
    debian.power_on()

    root = debian.root
    wait_for_workers(root, 2)
    root.ok("zg job release before && zg job wait before")
    root.ok("zg job logs before", "kept\n")
    for name in ["roots", "hers"]:
        root.ok(f"echo {name} > data && zg run --node {name} -- cat data", f"{name}\n")


def test_zg_up_installs_units_that_survive_a_power_cut_and_leaves_nothing(debian, log_in):
    ann = log_in()
    ann.ok("ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519")
    ann.ok("echo 'StrictHostKeyChecking no' > ~/.ssh/config && touch ~/.ssh/known_hosts")
    debian.root.ok(f"cat ~{ann.user}/.ssh/id_ed25519.pub >> /etc/ssh/keys")
    # `zg submit` creates the computer's ID, which belongs to no cluster.
    list_files = "find ~ -type f -not -path '*/.ssh/*' -not -path '*/ziggurat/jobs/id' | sort"
    before = ann.ok(list_files)

    assert "server and worker up" in ann.ok("zg up localhost")
    units = "systemctl --user list-units --all --plain --no-legend 'ziggurat-*'"
    assert ann.ok(units).count(" running ") == 2
    assert missing_capabilities(first_worker(ann)) == set()
    ann.ok("zg submit --no-input --name before --hold -- echo kept && sync")

    debian.cut_power()
    debian.power_on()
    # Nobody has logged in yet.
    is_running = f"pgrep -u {ann.user} -f 'zg [j]oin|zg.[w]orker'"
    until("her worker has started", lambda: debian.root.run(is_running).code == 0, TIMEOUT)
    ann = Session(debian, ann.user)
    wait_for_workers(ann)
    ann.ok("zg job release before > /dev/null && zg -q wait before && zg logs before", "kept\n")

    ann.ok("echo yes | zg down --purge")
    ann.ok(units, "")
    ann.ok(list_files, before)
    assert debian.root.run(f"pgrep -u {ann.user} '^zg'").code == 1
