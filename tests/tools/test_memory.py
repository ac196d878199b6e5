"""Dask and Java find the memory limit of their chunk."""

import re

import pytest

from lab import Cluster, copy_venv

pytestmark = pytest.mark.tools

DASK = "python -c 'from distributed.system import memory_limit; print(memory_limit())'"
JAVA = "java -XX:+PrintFlagsFinal -version"


@pytest.fixture(scope="module", params=["root", "rootless"])
def cluster(request, programs):
    with Cluster(programs, workers=1, rootless=request.param == "rootless") as cluster:
        yield cluster


def test_dask_finds_the_limit(ann):
    ann.activate(copy_venv(ann.home / "venv"))
    ann.ok(f"zg run --mem 1GiB -- {DASK}", f"{1 << 30}\n")


@pytest.mark.needs("java")
def test_java_takes_a_quarter_of_the_limit_for_its_heap(ann):
    flags = ann.ok(f"zg run --mem 1GiB -- {JAVA}")
    assert re.search(r" MaxHeapSize += (\d+)", flags)[1] == str(256 << 20)
