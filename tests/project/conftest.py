"""On a worker without a sandbox, some comparisons with local runs expect another result."""

import pytest

from no_sandbox import PersonWithoutSandbox


@pytest.fixture
def ann(ann, cluster, request):
    if "namespaces" not in cluster.missing_capabilities:
        return ann
    return PersonWithoutSandbox(ann, request.node.originalname)
