"""A large project whose edits are stored as a small layer above the earlier one."""

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.kinds("rootless")]

# Lists everything that a program can see of the project's files.
DESCRIBE = "find src -printf '%p %y %m %T@\\n' | sort; cat src/*/* | cksum"


@pytest.fixture
def project(ann):
    ann.write({f"src/{number // 30}/{number}.c": f"int n{number};\n" for number in range(900)})
    ann.write({"describe.sh": DESCRIBE})
    ann.ok("git init -q && git add . && sleep 0.1 && zg run -- true")


def stored_paths(ann, job="last"):
    ann.ok(f"rm -rf ../inputs && zg get {job} ../inputs --inputs")
    inputs = ann.directory.parent / "inputs"
    return {str(path.relative_to(inputs)): path.read_text() for path in inputs.glob("src/*/*")}


def test_a_job_sees_every_kind_of_change(ann, project):
    for change in [
        "echo edited > src/1/30.c",
        "echo new > src/1/new.c && chmod +x src/2/60.c",
        "mkdir src/more && echo more > src/more/a",
        "echo again > src/1/30.c && ln src/3/90.c ../link && echo linked >> ../link",
        "rm src/1/new.c",
        "mv src/4 src/moved",
        "touch src/*/*",
    ]:
        ann.ok(change)
        ann.ok("zg run -- sh describe.sh", ann.ok("sh describe.sh"))


def test_the_inputs_of_a_job_have_its_edits_and_no_file_that_was_hidden_since(ann, project):
    ann.ok("echo edited > src/1/30.c && zg run -- true")
    paths = stored_paths(ann)
    assert len(paths) == 900 and paths["src/1/30.c"] == "edited\n"

    ann.ok("zg allow --hide src/1/31.c && zg run -- true")
    assert set(paths) - set(stored_paths(ann)) == {"src/1/31.c"}


def test_layers_that_the_cluster_has_deleted_are_stored_again(ann, project):
    ann.ok("echo edited > src/1/30.c && sleep 0.1 && zg run -- true")
    for job in ann.json("job list --all", "jobs"):
        ann.ok(f"zg job remove {job['number']}")

    ann.ok("zg run -- sh describe.sh", ann.ok("sh describe.sh"))


def test_an_environment_that_is_not_scanned_again_shows_every_change(ann):
    ann.ok("python3 -m venv --without-pip .venv && mkdir -p .venv/share/a")
    ann.ok("echo one > .venv/share/a/x && echo two > .venv/share/y")
    ann.write(
        {"describe.sh": "find .venv/share -printf '%p %m\\n' | sort; grep -rh . .venv/share/a"}
    )
    run = "zg run -- .venv/bin/python -B -c 'import os; os.system(\"sh describe.sh\")'"

    def settle():
        ann.ok(f"rm -f ~/.cache/ziggurat/index/fingerprint-*; sleep 0.1; {run}; {run}")
        ann.ok("ls ~/.cache/ziggurat/index/fingerprint-*")

    for change in [
        "true",
        "touch -r .venv/share/a/x ../time && echo ONE > .venv/share/a/x"
        " && touch -r ../time .venv/share/a/x",
        "mkdir .venv/share/a/b && echo new > .venv/share/a/b/z && chmod +x .venv/share/y",
        "zg job remove $(zg job list --all --quiet)",
    ]:
        settle()
        ann.ok(change)
        ann.ok(run, ann.ok("sh describe.sh"))

    settle()
    ann.ok("zg allow --hide .venv/share/y")
    assert "share/y" not in ann.ok(run)
