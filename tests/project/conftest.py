"""Each comparison runs on both kinds of workers."""

import pytest

from lab import Cluster

CLUSTERS = {
    "root": {},
    # A project below /tmp takes another path through the sandbox, which has a /tmp of its own.
    "rootless": {"rootless": True, "homes": "/tmp"},
}


@pytest.fixture(scope="module", params=CLUSTERS)
def cluster(request, programs):
    with Cluster(programs, **CLUSTERS[request.param]) as cluster:
        yield cluster
