"""The commands of the tutorial, the everyday commands and the README print what the pages show."""

import csv
import re

import pytest

from lab import Machine, Person, SshSite, make_venv, tutorial


def test_the_tutorial_as_written(programs):
    with Machine("laptop", programs) as laptop:
        reader = laptop.shell("ann", "ann", Person)
        reader.activate(make_venv(laptop.directory / "venv"))
        tutorial.copy_project(reader)
        tutorial.follow(reader)


@pytest.mark.ci
def test_the_tutorial_needs_no_flag_without_namespaces(programs):
    with Machine("laptop", programs) as laptop:
        reader = laptop.shell("ann", "ann", Person)
        reader.activate(make_venv(laptop.directory / "venv"))
        reader.denied = ["namespaces"]
        tutorial.copy_project(reader)

        for step in tutorial.steps():
            printed = reader.run(f"exec 2>&1; {step.command}").output
            # `zg up` also reports the missing capabilities.
            if step.command.startswith("zg up"):
                assert "a test job succeeded" in printed, printed
            else:
                step.expect(re.sub(r"^zg: no worker can mount.*\n", "", printed, flags=re.M))


@pytest.mark.needs("script")
def test_the_everyday_commands_in_a_terminal(programs):
    with Machine("laptop", programs) as laptop:
        reader = laptop.shell("ann", "ann", Person)
        tutorial.copy_project(reader)
        for step in tutorial.steps("getting-started/everyday-commands"):
            step.run_without_wrapping(reader)


@pytest.mark.needs("script")
def test_the_transcript_of_the_readme_in_a_terminal(programs):
    with Machine("laptop", programs) as laptop:
        reader = laptop.shell("ann", "ann", Person)
        tutorial.copy_examples(reader)

        up, change_directory, run = tutorial.readme_block("--get .").splitlines()
        reader.ok(up)
        reader.directory /= change_directory.removeprefix("cd ")
        reader.ok(run, '{"loss": 0.0205}\n')
        reader.ok("test -s line.json")

        for step in tutorial.readme_steps():
            step.run_without_wrapping(reader)

        # Neither the progress bar nor the summary continues an incomplete line.
        *printed, summary = tutorial.screen(reader, "zg run --array 1-3 -k -- printf x")
        assert "".join(printed) == "xxx" and summary.startswith("zg: job 5 finished")
        assert tutorial.screen(reader, "zg run --array 1-3 -- printf x | cat") == ["xxx"]

        # Our own mount points explain no failure.
        assert "hidden" not in reader.run("zg run --shell 'df; false'").error

        # A user of this machine can create no cgroups, and was told so by the first `zg up`.
        assert "advice:" not in reader.succeeds("zg up").error
        assert "advice:" in reader.ok("zg doctor")


@pytest.mark.slow
def test_its_commands_stay_the_same_from_a_laptop_that_reaches_only_ssh(programs):
    with SshSite(programs, hosts=2, only_ssh=True) as site:
        ann = site.ann
        ann.activate(make_venv(site.laptop.directory / "venv"))
        tutorial.copy_project(ann)
        ann.ok("zg up h1 h2")

        # The doctor's job of zg up has had as many numbers as there are workers.
        _up, *steps, _down = tutorial.steps()
        for step in steps:
            step.run(ann)


@pytest.mark.ci
def test_the_readme_from_a_laptop_that_reaches_only_ssh(programs):
    with SshSite(programs, hosts=3, only_ssh=True) as site:
        ann = site.ann
        ann.activate(make_venv(site.laptop.directory / "venv"))
        tutorial.copy_examples(ann)
        ann.ok(r"sed -i -E 's/^Host h(.)/Host host\1/' ~/.ssh/config")

        ann.ok(tutorial.readme_block("zg up host1"))

        _up, change_directory, run = tutorial.readme_block("--get .").splitlines()
        ann.directory /= change_directory.removeprefix("cd ")
        local, files = ann.try_locally("python3 train.py")
        ann.ok(run, local.output)
        assert ann.files() == files

        # The transcript begins with a failure.
        *sweep, table = (step.command for step in tutorial.readme_steps())
        assert [ann.run(command).code for command in sweep] == [1, 0, 0]
        rows = list(csv.DictReader(ann.ok(table).splitlines()))
        losses = [float(row["loss"]) for row in rows]
        assert len(rows) == 6 and losses == sorted(losses)
        best = f"python3 train.py data/{rows[0]['site']}.csv --lr {rows[0]['lr']}"
        ann.ok(best, f'{{"loss": {losses[0]}}}\n')

        program = tutorial.readme_block("Executor")
        threads = "from concurrent.futures import ThreadPoolExecutor as Executor"
        local_program = program.replace("from ziggurat import Executor", threads)
        ann.write({"ours.py": program, "local.py": local_program})
        ann.ok("python ours.py", ann.ok("python local.py"))
