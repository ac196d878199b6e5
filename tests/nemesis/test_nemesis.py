"""Users run real jobs without pause, while one fault after the other hits their cluster.

doc/internals/nemesis.md describes the workloads, the faults and the verdicts.
"""

import itertools
import random
import threading
import time
import traceback
from collections import Counter

import pytest

from faults import Target, schedule
from lab import CommandFailed, TimedOut, until
from workloads import WORKLOADS

pytestmark = [pytest.mark.nemesis, pytest.mark.needs("nft", "mkfs.ext4")]

# A command hangs if it takes this many seconds. A round takes about 10 s, and meets one fault.
COMMAND_TIMEOUT = 240


class Report:
    """Prints what happens, and collects the violations."""

    def __init__(self):
        self.started_at = time.monotonic()
        self.fault = "no fault"
        self.outcomes = Counter()
        self.violations = []

    def note(self, text):
        print(f"{time.monotonic() - self.started_at:4.0f} s  {text}", flush=True)

    def add_violation(self, title, details):
        self.violations.append(f"{title}, after {self.fault}")
        self.note(f"VIOLATION: {title}\n{details}")


class User(threading.Thread):
    """Runs one workload, round after round."""

    def __init__(self, cluster, workload, report):
        super().__init__(daemon=True)
        self.workload = workload
        self.report = report
        self.is_stopping = False
        self.round_ended = threading.Event()

        self.ann = cluster.login("ann")
        self.ann.timeout = COMMAND_TIMEOUT
        self.ann.ok("mkdir ~/data && zg allow ~/data")

    def run(self):
        for number in itertools.count(1):
            outcome = self.play(f"{self.workload.__name__}-{number}")
            self.report.outcomes[self.workload.__name__, outcome] += 1
            self.round_ended.set()
            if self.is_stopping:
                return

    def play(self, name):
        """Runs one round, and returns its outcome."""
        try:
            return self.workload(self.ann, name) or "right"
        except TimedOut:
            outcome = "hung"
            details = traceback.format_exc(limit=0)
        except CommandFailed as failure:
            if self.report.fault == "cut-laptop" and self.was_offline_at_start(name, failure):
                return "offline"
            outcome = "failed"
            details = traceback.format_exc(limit=0)
        except Exception:
            outcome = "wrong"
            details = traceback.format_exc()

        state = self.ann.run(f"zg explain {name}; zg table {name}; zg node list; zg cancel {name}")
        self.report.add_violation(f"{name} {outcome}", f"{without_middle(details)}{state}")
        # A failure that repeats at once must not flood the report.
        time.sleep(5)
        return outcome

    def was_offline_at_start(self, name, failure):
        """True if the command could not reach the cluster to begin with, so that it may fail."""
        if "no master answered" not in str(failure):
            return False

        until("the laptop is back", lambda: self.ann.run("zg list").code == 0)
        is_accepted = self.ann.run(f"zg job info {name}").code == 0
        return not is_accepted or str(failure).startswith("zg wait")


def without_middle(text):
    lines = text.splitlines(keepends=True)
    return text if len(lines) <= 40 else "".join([*lines[:20], "...\n", *lines[-20:]])


def finish_rounds(users):
    """Waits until the current round of each user has ended."""
    for user in users:
        user.round_ended.clear()
    for user in users:
        assert user.round_ended.wait(3 * COMMAND_TIMEOUT), f"{user.workload.__name__} has stopped"


def inject(cluster, fault, report):
    for machine, seconds in fault(cluster):
        report.note(f"{report.fault} on {machine.name}")
        time.sleep(seconds)


def test_results_are_right_and_nothing_hangs(programs, pytestconfig):
    seed = pytestconfig.getoption("seed") or random.randrange(1, 1 << 32)
    print(f"\nTo repeat the faults: cargo xtask soak nemesis jobs --seed={seed}")

    with Target(programs, seed) as cluster:
        faults = schedule(cluster.chance, pytestconfig.getoption("faults").split(","))
        assert faults, "--faults matches no name in tests/nemesis/faults.py"
        cluster.start()

        report = Report()
        users = [User(cluster, workload, report) for workload in WORKLOADS]
        for user in users:
            user.start()

        try:
            finish_rounds(users)
            for report.fault, fault in faults:
                inject(cluster, fault, report)
                finish_rounds(users)
                cluster.wait_until_repaired()
            # A round that began during the last fault may have met it too.
            finish_rounds(users)
        finally:
            for user in users:
                user.is_stopping = True
            for user in users:
                user.join()

        for (workload, outcome), count in sorted(report.outcomes.items()):
            print(f"{workload:14} {outcome:8} {count:4}")
        assert not report.violations, "\n".join(report.violations)
