"""The commands of doc/concepts/designs.md print what the page shows, for a user without root."""

import re
import shlex
import shutil

import pytest

from lab import REPOSITORY, Machine, Person, tutorial, until


def follow(step, reader):
    """Runs a step. Each line gets a new shell, so the reader's profile keeps the definitions."""
    if assignment := re.match(r"(\w+)=", step.command):
        name = assignment[1]
        value = reader.ok(f'{step.command} && printf %s "${name}"')
        reader.profile += f"{name}={shlex.quote(value)}\n"
    elif re.match(r"cd |export |\w+\(\) ", step.command):
        reader.profile += f"{step.command}\n"
    elif "# repeat until" in step.command:
        until(step.command, lambda: step.run(reader) is None, ignoring=AssertionError)
    else:
        step.expect(reader.ok(f"exec 2>&1; {step.command}"))


@pytest.mark.ci
@pytest.mark.needs("curl", "jq")
def test_the_five_designs_as_written(programs):
    page = (REPOSITORY / "doc/concepts/designs.md").read_text()
    assert page.count("```") == 2 * page.count("```console"), "a block would not be run"

    with Machine("laptop", programs) as laptop:
        reader = laptop.shell("reader", "reader", Person)
        shutil.copytree(REPOSITORY / "examples/designs", reader.directory / "examples/designs")
        reader.give(reader.directory)

        dev, *steps = tutorial.steps("concepts/designs")
        reader.start("dev", dev.command, "users/bob")
        dev.expect(reader.log("dev"))
        for step in steps:
            follow(step, reader)
