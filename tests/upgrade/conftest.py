"""The programs of other versions, which `cargo xtask soak upgrade` builds."""

import pytest


def directory_of(config, option):
    directory = config.getoption(option)
    assert directory, f"--{option} is missing: run `cargo xtask soak upgrade used`"
    return directory.resolve()


@pytest.fixture
def release(pytestconfig):
    return directory_of(pytestconfig, "release")


@pytest.fixture
def future(pytestconfig):
    return directory_of(pytestconfig, "future")
