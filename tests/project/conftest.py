"""Each comparison runs on several kinds of workers: in CI on one of them, in `soak` on the rest."""

import zlib
from collections import defaultdict
from pathlib import Path

import pytest

from lab import KINDS, Cluster
from no_sandbox import PersonWithoutSandbox

# These files run on all kinds. To save time, other tests run on `USUAL_KINDS`.
ON_ALL_KINDS = [
    "test_call_files.py",
    "test_checkpoints.py",
    "test_members.py",
    "test_projects.py",
    "test_workers.py",
]
USUAL_KINDS = ["root", "rootless"]
# These tests also run on `COPYING_KINDS`, because their chunks have files of their own.
ON_COPYING_KINDS = [
    "test_each_chunk_gets_the_files_of_its_row",
    "test_one_changed_sample_runs_one_chunk_of_each_stage",
    "test_each_cached_run_equals_the_uncached_one",
]
COPYING_KINDS = ["no_overlay", "no_namespaces"]
# This test is slow, and a container refuses its commands just as the kind `no_namespaces` does.
NOT_IN_A_CONTAINER = "test_a_venv_with_numpy_and_editable_packages"
# The subject of this file is how the kinds differ, so CI runs all of it.
WHOLE_IN_CI = "test_workers.py"


def pytest_generate_tests(metafunc):
    if "cluster" not in metafunc.fixturenames:
        return

    if metafunc.definition.name == NOT_IN_A_CONTAINER:
        kinds = [kind for kind in KINDS if kind != "container"]
    elif metafunc.definition.path.name in ON_ALL_KINDS:
        kinds = list(KINDS)
    elif metafunc.definition.path.name == "test_copies.py":
        kinds = ["no_fuse", *COPYING_KINDS]
    elif metafunc.definition.name in ON_COPYING_KINDS:
        kinds = USUAL_KINDS + COPYING_KINDS
    else:
        kinds = USUAL_KINDS
    metafunc.parametrize("cluster", kinds, indirect=True, scope="module")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """Marks all but one kind of each case. The choice does not depend on the other tests."""
    cases = defaultdict(dict)
    for item in items:
        is_in_ci = all(mark.name == "parametrize" for mark in item.iter_markers())
        is_here = item.path.parent == Path(__file__).parent and item.path.name != WHOLE_IN_CI
        if is_in_ci and is_here and "cluster" in item.fixturenames:
            kind = item.callspec.params["cluster"]
            cases[item.nodeid.replace(f"[{kind}", "[")][kind] = item

    for name, runs in cases.items():
        del runs[sorted(runs)[zlib.crc32(name.encode()) % len(runs)]]
        for item in runs.values():
            item.add_marker("slow")


@pytest.fixture(scope="module")
def cluster(request, programs):
    with Cluster(programs, **KINDS[request.param]) as cluster:
        yield cluster


@pytest.fixture
def ann(ann, cluster, request):
    if "namespaces" not in cluster.lacks:
        return ann
    return PersonWithoutSandbox(ann, request.node.originalname)
