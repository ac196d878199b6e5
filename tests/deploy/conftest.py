"""These tests install the released packages as their users do, and run them in other systems."""

import pytest

from site_of_test import Site


@pytest.fixture
def site(pytestconfig):
    """The packages are in `dist`, beside the directory of `--programs`."""
    with Site(pytestconfig.getoption("programs").resolve().parent) as site:
        site.unpack()
        yield site
