"""A cluster and a browser for each module. It is `zg dev`, because that has a shared gateway."""

import pytest

from lab import DevCluster, Machine
from visitor import Visitor


@pytest.fixture(scope="module")
def dev(programs, request):
    name = request.module.__name__.removeprefix("test_")
    with Machine(name, programs) as machine, machine.network():
        dev = DevCluster(machine, "--workers 2 --cpus 2")
        # Keep the gateway from asking a registry for images that do not exist.
        dev.configure("gateway1", "registries = []")
        yield dev


@pytest.fixture(scope="module")
def visitor(dev):
    visitor = Visitor(dev.operator.machine)
    with visitor.browser:
        yield visitor


@pytest.fixture
def person(visitor, dev):
    """The operator, who looks at the overview."""
    visitor.sign_in(dev.url, dev.token, "operator")
    with dev.operator.session(dev.operator):
        yield visitor
    assert visitor.complaints() == []
