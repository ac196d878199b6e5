"""The commands of doc/tutorial.md print what the page shows."""

from lab import Host, Person, make_venv, tutorial


def test_the_tutorial_as_written(programs):
    with Host("tutorial", programs) as host:
        reader = host.shell("reader", kind=Person, XDG_RUNTIME_DIR=str(host.folder))
        reader.activate(make_venv(host.folder / "venv"))
        tutorial.copy_project(reader)
        tutorial.follow(reader)


def test_its_commands_stay_the_same_on_a_real_cluster(ann):
    _start, *steps, python = tutorial.steps()
    # Python needs the gateway, which a user cannot reach from another machine yet.
    assert python.command == "python3 search.py"

    tutorial.copy_project(ann)
    for step in steps:
        step.run(ann)
