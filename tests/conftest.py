"""The hooks and fixtures of the whole suite. See README.md."""

import os
import shutil
import signal
import subprocess
from contextlib import ExitStack

import pytest

pytest.register_assert_rewrite("lab")

from lab import KINDS, Cluster, Host, SshSite, TimedOut, capabilities  # noqa: E402
from lab.software import copy_file, copy_programs  # noqa: E402

# The report of a failed test shows this many lines of each log.
LOG_LINES = 20


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config):
    if capabilities.can_become_root():
        config.pluginmanager.getplugin("capturemanager").stop_global_capturing()
        capabilities.restart_as_root(config.rootpath, config.getoption("programs").resolve())

    # An ordinary user's PATH may lack `ip`.
    os.environ["PATH"] += f":{capabilities.SYSTEM_PATH}"
    # Other users read the files that tests write.
    os.umask(0o022)
    # With SIGCHLD ignored, all exit codes would read as 0.
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    # SIGTERM runs the fixtures' cleanup, as Ctrl-C does.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


def pytest_generate_tests(metafunc):
    if "kind" not in metafunc.fixturenames:
        return

    mark = metafunc.definition.get_closest_marker("kinds", pytest.mark.kinds("rootless").mark)
    cases = list(mark.args)
    for tier, kinds in mark.kwargs.items():
        cases += [pytest.param(kind, marks=getattr(pytest.mark, tier)) for kind in kinds]
    metafunc.parametrize("kind", cases, indirect=True, scope="session")


def kind_of(item):
    return item.callspec.params["kind"] if "kind" in item.fixturenames else ""


def pytest_itemcollected(item):
    # xtask reads this from the JUnit file, to retry a case.
    item.user_properties.append(("nodeid", item.nodeid))
    # One process runs a whole group, so the fixtures of a file start once.
    item.add_marker(pytest.mark.xdist_group(f"{item.path.stem}-{kind_of(item)}"))

    if item.get_closest_marker("slow"):
        item.own_markers = [mark for mark in item.own_markers if mark.name != "ci"]
        assert not item.get_closest_marker("ci"), f"{item.nodeid} is slow, but its file is `ci`"


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    """Sorts by kind, so that each process starts each shared cluster at most once."""
    items.sort(key=lambda item: (kind_of(item), item.path))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    for mark in item.iter_markers("needs"):
        capabilities.require_programs(*mark.args)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(call):
    report = yield
    if report.failed:
        for machine in Host.running:
            for log in sorted(machine.logs.iterdir()):
                lines = log.read_text(errors="replace").splitlines()[-LOG_LINES:]
                report.sections.append((f"{machine.name}: {log.name}", "\n".join(lines)))

    if call.excinfo and call.excinfo.errisinstance((TimedOut, subprocess.TimeoutExpired)):
        report.longrepr.reprcrash.message = f"TIMED OUT: {call.excinfo.value}"
    return report


@pytest.fixture(scope="session")
def programs(pytestconfig):
    """A copy for this process. Its machines link to it, and no other test sees the ctime change."""
    directory = pytestconfig.getoption("programs").resolve()
    assert (directory / "zg").exists(), (
        f"no zg in {directory}: run `cargo build`, or use --programs"
    )

    capabilities.require_machines()
    with Host("programs", parent="/var/tmp") as host:
        copy_programs(directory, host.bin, copy_file)
        yield host.bin


@pytest.fixture(scope="session")
def kind(request):
    """The kind of worker: a key of `KINDS`, from the marker `kinds`."""
    return request.param


@pytest.fixture(scope="session")
def shared_cluster(programs, kind):
    with Cluster(programs, **KINDS[kind]) as cluster:
        yield cluster


@pytest.fixture
def cluster(request, kind, start_cluster):
    if request.node.get_closest_marker("own_cluster"):
        return start_cluster(**KINDS[kind])
    return request.getfixturevalue("shared_cluster")


@pytest.fixture
def ann(cluster):
    """An ordinary user of `cluster`, in an empty project directory of a new home."""
    with cluster.login("ann").session(cluster.operator) as ann:
        yield ann
    shutil.rmtree(ann.home)
    cluster.laptop.clear_data_dirs()


@pytest.fixture
def start_cluster(programs):
    """Starts a cluster for this test alone. It takes the options of `Cluster`."""
    with ExitStack() as cleanup:
        yield lambda **options: cleanup.enter_context(Cluster(programs, **options))


@pytest.fixture
def start_site(programs):
    """Starts an `SshSite`, which ends with the test."""
    with ExitStack() as cleanup:
        yield lambda *arguments, **options: cleanup.enter_context(
            SshSite(programs, *arguments, **options)
        )
