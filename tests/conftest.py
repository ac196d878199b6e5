"""The hooks and fixtures of the whole suite. See README.md."""

import os
import shutil
import signal
from contextlib import ExitStack

import pytest

pytest.register_assert_rewrite("lab")

from lab import Cluster, Host  # noqa: E402

# The report of a failed test shows so many lines of each log.
LOG_LINES = 20


def pytest_configure():
    # Other users read the files that tests write.
    os.umask(0o022)
    # With SIGCHLD ignored, all exit codes would read as 0.
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    # SIGTERM runs the fixtures' cleanup, as Ctrl-C does.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


def forbid_skip_in_ci(report):
    if report.skipped and "CI" in os.environ and not hasattr(report, "wasxfail"):
        report.outcome = "failed"
        report.longrepr = f"No test may be skipped if CI is set. {report.longrepr[2]}"


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report():
    report = yield
    forbid_skip_in_ci(report)
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport():
    report = yield
    if report.failed:
        for machine in Host.running:
            for log in sorted(machine.logs.iterdir()):
                lines = log.read_text(errors="replace").splitlines()[-LOG_LINES:]
                report.sections.append((f"{machine.name}: {log.name}", "\n".join(lines)))

    forbid_skip_in_ci(report)
    return report


@pytest.fixture(scope="session")
def programs(pytestconfig):
    directory = pytestconfig.getoption("programs").resolve()
    assert (directory / "zg").exists(), (
        f"no zg in {directory}: run `cargo build`, or use --programs"
    )
    return directory


@pytest.fixture(scope="module")
def cluster(request, programs):
    """The cluster that the tests of a file share. An indirect parameter gives its options."""
    with Cluster(programs, **getattr(request, "param", {})) as cluster:
        yield cluster


@pytest.fixture
def ann(cluster):
    """An ordinary user of `cluster`, in an empty project folder of a new home."""
    ann = cluster.login("ann")
    yield ann
    cluster.operator.run("zg job cancel all")
    # `zg answer` may still write there. The rest is deleted with the laptop.
    shutil.rmtree(ann.home, ignore_errors=True)


@pytest.fixture
def start_cluster(programs):
    """Starts a cluster for this test alone. It takes the options of `Cluster`."""
    with ExitStack() as cleanup:
        yield lambda **options: cleanup.enter_context(Cluster(programs, **options))
