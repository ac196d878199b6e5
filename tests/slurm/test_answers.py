"""Runs small shell scripts against Slurm's commands, and compares what they print with the answers
of a real Slurm.

`pytest -m real_slurm` checks the recorded answers against Debian's Slurm, and with `--record` it
renews them. The files `*.cases` consist of:

    === NAME [TIER]
    the script, which can use the functions of words.sh
    --- slurm
    what it prints to standard output with Slurm

If Ziggurat may differ, one of these follows:

    --- refused: WORD
    --- differs: a part of a line of doc/reference/slurm.md
    what it prints with Ziggurat

A refused case must fail with an error that contains WORD.

TIER is `test` or `ci`; a case without one is `slow`. Those of `test` run on a rootless worker,
which has no GPUs, licenses or features.

The cases of nodes.cases run on a cluster of two nodes, and all others on a cluster of one.
"""

import re
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

import clusters
from lab import REPOSITORY, require_programs

HERE = Path(__file__).parent
MANUAL = " ".join((REPOSITORY / "doc/reference/slurm.md").read_text().split())
WORDS = (HERE / "words.sh").read_text()
CASES_AT_ONCE = 6
TIER_MARKS = {"test": [], "ci": [pytest.mark.ci], None: [pytest.mark.slow]}
CASE = re.compile(
    r"^=== (\S+)(?: (\w+))?\n(.*?)^--- slurm\n(.*?)"
    r"(?:^--- (refused|differs): ([^\n]+)\n(.*?))?(?=^=== |\Z)",
    re.M | re.S,
)


@dataclass
class Case:
    path: Path
    name: str
    tier: str | None
    script: str
    answer: str
    exception: str | None
    words: str | None
    own_answer: str | None

    @property
    def nodes(self):
        return clusters.TWO_NODES if self.path.stem == "nodes" else clusters.ONE_NODE

    def run(self, user):
        if "./hello" in self.script:
            require_programs("mpicc.openmpi", "mpicc.mpich")

        enter = f"export CASE={self.name}; mkdir -p ~/cases/$CASE; cd ~/cases/$CASE\n"
        return user.run(enter + WORDS + self.script)

    def record(self, answer):
        text = self.path.read_text()
        (match,) = (match for match in CASE.finditer(text) if match[1] == self.name)
        self.path.write_text(text[: match.start(4)] + answer + text[match.end(4) :])


CASES = [
    Case(path, *match.groups())
    for path in sorted(HERE.glob("*.cases"))
    for match in CASE.finditer(path.read_text())
]
# pytest replaces a cluster whenever `nodes` changes.
CASES.sort(key=lambda case: case.nodes)


def each_case(cases, has_tiers=True):
    values = [
        pytest.param(
            case.nodes, case, id=case.name, marks=TIER_MARKS[case.tier] if has_tiers else []
        )
        for case in cases
    ]
    return pytest.mark.parametrize("nodes, case", values, indirect=["nodes"], scope="module")


@pytest.fixture(scope="module")
def nodes(request):
    return request.param


@contextmanager
def outcomes(request, nodes, cluster):
    """Starts the selected cases of a fixture for these nodes, and yields their futures by name.

    Most cases mainly wait, so several run at once.
    """
    tests = [test for test in request.session.items if request.fixturename in test.fixturenames]
    selected = [test.callspec.params["case"] for test in tests]
    cases = [case for case in selected if case.nodes == nodes]
    # These need the whole node or all its GPUs, or look at the whole queue.
    alone = [case for case in cases if case.name.startswith("alone-")]
    together = [case for case in cases if case not in alone]
    # Those that wait for a time limit start first.
    together.sort(key=lambda case: not case.name.startswith("slow-"))

    with ThreadPoolExecutor(CASES_AT_ONCE) as pool, cluster as user:
        futures = {}
        for case in alone:
            futures[case.name] = pool.submit(case.run, user)
            wait(futures.values())
        for case in together:
            futures[case.name] = pool.submit(case.run, user)

        yield futures
        pool.shutdown(wait=False, cancel_futures=True)


@pytest.fixture(scope="module")
def outcomes_of_ziggurat(request, programs, nodes):
    with outcomes(request, nodes, clusters.ziggurat(programs, nodes)) as futures:
        yield futures


@pytest.fixture(scope="module")
def outcomes_without_root(request, programs, nodes):
    with outcomes(request, nodes, clusters.rootless_ziggurat(programs, nodes)) as futures:
        yield futures


@pytest.fixture(scope="module")
def outcomes_of_slurm(request, nodes):
    with outcomes(request, nodes, clusters.real_slurm(names=nodes)) as futures:
        yield futures


def check(case, ended):
    if case.exception == "refused":
        assert ended.code != 0 and case.words in ended.error, str(ended)
    elif case.exception == "differs":
        assert case.words in MANUAL
        assert ended.output == case.own_answer, ended.error
    else:
        assert ended.output == case.answer, ended.error


@each_case(case for case in CASES if case.tier == "test")
def test_a_rootless_worker_answers_as_recorded(case, outcomes_without_root):
    check(case, outcomes_without_root[case.name].result())


@each_case(case for case in CASES if case.tier != "test")
def test_ziggurat_answers_as_recorded(case, outcomes_of_ziggurat):
    check(case, outcomes_of_ziggurat[case.name].result())


@pytest.mark.real_slurm
@each_case(CASES, has_tiers=False)
def test_slurm_answers_as_recorded(case, outcomes_of_slurm, pytestconfig):
    ended = outcomes_of_slurm[case.name].result()

    if pytestconfig.getoption("record"):
        case.record(ended.output)
    else:
        assert ended.output == case.answer, ended.error


def test_each_option_that_works_by_the_manual_has_a_case():
    works = re.search(r"\| works \|([^|]*)\|", MANUAL)[1]
    options = re.findall(r"`(--[a-z-]+)`", works)
    scripts = "".join(case.script for case in CASES if case.exception != "refused")
    assert [option for option in options if not re.search(f"{option}(?![a-z-])", scripts)] == []
