"""In copy mode, a chunk runs in a private copy of the project and of `--input`, at another path.

A bare worker has this mode once the user agrees, and any other with `--copy`, with equal results.
"""

import pytest

from lab import KINDS, tutorial, until

pytestmark = pytest.mark.kinds("bare", ci=["rootless"], slow=["root"])

DEFAULT_NOTE = "zg: no worker can mount your files, so chunks run in a copy"


@pytest.fixture
def copy(kind):
    """The option that copy mode needs on this kind of worker."""
    return "" if kind == "bare" else "--copy"


def test_any_project_runs_and_only_the_default_gets_a_note(ann, copy):
    ann.write({".env": "A=1", "run.log": f"started in {ann.directory}\n", "../far/a": ""})
    ann.write({".gitignore": "ignored\n", "ignored/a": "1\n"})
    ann.ok("ln -s ~/far data")

    ended = ann.succeeds(f"zg run {copy} --array 1-3 -- echo hi")

    notes = [line for line in ended.error.splitlines() if line.startswith(DEFAULT_NOTE)]
    assert ended.output == "hi\n" * 3 and len(notes) == (0 if copy else 1), ended
    assert all(".env" in note and "--cwd" not in note for note in notes), ended

    ann.ok(f"zg run {copy} --shell 'cat ig*/a; test ! -e .env'", "1\n")
    assert ann.ok(f"zg run {copy} -- pwd") != ann.ok("pwd")


def test_a_copy_has_the_project_and_the_inputs_and_all_else_is_the_workers(cluster, ann, copy):
    ann.write({"d/a": "1\n", "old": "", "../data/b": "2\n", "../other/c": ""})
    ann.write({"work.sh": "cat d/a ../data/b ~/data/b $B | tee d/all; rm old; find d | sort\n"})
    ann.profile = "export B=~/data/b; "

    ann.compare("sh work.sh", f"{copy} --input ~/data")
    ann.compare('cat "$PWD/d/a" ~/data/b', f"{copy} --input ~/data")

    ann.ok("echo mine > /data/whose")
    cluster.workers[0].root.ok("echo theirs > /data/whose")
    ann.write({"look.sh": "cat /data/whose; ls ~; echo 3 > ~/model; echo 4 > ../beside\n"})
    ann.ok(f"zg run {copy} --node worker1 --get ../got -- sh look.sh", "theirs\nmy project\n")
    ann.ok(f"cd ../got/.zg/root{ann.home}; cat model beside", "3\n4\n")
    cluster.workers[0].clear_data_dirs()


@pytest.mark.kinds("rootless", ci=["bare"])
def test_a_copy_loses_neither_unselected_nor_write_protected_files(ann, copy):
    ann.write({"raw.csv": "1\n", "out/a/old": "", "kept": "1\n", "../rows/a": "1\n"})
    ann.ok("chmod 444 kept ../rows/a")

    script = "gzip raw.csv; rm out/a/old; touch out/new"
    ann.ok(f"zg run {copy} --output out --get . --shell '{script}'")
    ann.ok("ls raw.*; find out | sort", "raw.csv\nout\nout/a\nout/new\n")

    ann.ok(f"zg run {copy} --each-file '../rows/*' -- stat -c %a kept {{file}}", "444\n444\n")


@pytest.mark.kinds("bare", slow=["rootless"])
def test_a_program_in_the_home_and_outside_the_copy_is_refused_at_once(ann, copy):
    ann.write({"../.local/bin/tool": "#!/bin/sh\necho mine\n"})
    ann.profile = "PATH=~/.local/bin:$PATH; "
    before = ann.ok("zg -q submit --no-input -- true")

    ann.fails(f"zg run {copy} -- tool", ".local/bin/tool")

    assert ann.json("job info last", "job")["number"] == int(before)
    ann.ok(f"zg run {copy} --input ~/.local/bin -- tool", "mine\n")

    # As pipx installs a program. The hint must be enough to run it.
    ann.ok("python3 -m venv --without-pip ~/venv && mv ~/.local/bin/tool ~/venv/bin")
    ann.ok("ln -s ~/venv/bin/tool ~/.local/bin")
    hint = ann.run(f"zg run {copy} -- tool").error.partition("To copy it too, add")[2]
    ann.ok(f"zg run {copy} {hint.splitlines()[0]} -- tool", "mine\n")

    # Nothing knows which programs a script calls.
    ann.notes(f". ~/venv/bin/activate; zg run {copy} -- true", "lacks your active environment")


@pytest.mark.kinds(ci=["bare"])
@pytest.mark.needs("git")
def test_the_readme_runs_in_a_built_checkout_after_one_question(ann):
    tutorial.copy_examples(ann)
    ann.write({".gitignore": "target\n", "target/CACHEDIR.TAG": "", "target/release/tool": "1\n"})
    ann.ok("git init -q; truncate -s 1G target/build; zg allow --copy --remove")
    _up, change_directory, run = tutorial.readme_block("--get .").splitlines()
    ann.directory /= change_directory.removeprefix("cd ")

    ann.fails(run, "absolute paths in scripts", "add --copy")
    ann.reply(run, "[yes, no]", "yes")
    ann.ok("test -s line.json")
    ann.notes(run, "leaves out caches: ", "target")
    assert [ann.run(step.command).code for step in tutorial.readme_steps()] == [1, 0, 0, 0]

    ann.ok(
        "zg run --get . --shell 'cd ../..; mkdir -p target/release; echo 2 > target/release/tool'"
    )
    ann.ok("rm ../../target/build; zg run -- cat ../../target/release/tool", "2\n")


@pytest.mark.ci
def test_a_mixed_cluster_makes_copies_only_on_request(start_cluster):
    cluster = start_cluster(workers=1, **KINDS["rootless"])
    cluster.missing_capabilities = ["namespaces"]
    cluster.join(cluster.add_machine("bare"))
    ann = cluster.login("ann")
    ann.write({"data": "1\n"})

    ann.ok("zg run --array 1-8 -- hostname", "worker1\n" * 8)

    ann.ok("zg submit --wait-for-workers --node bare -- cat data")
    until("it names the fix", lambda: "--copy" in ann.ok("zg explain last"), 30)
    ann.ok("zg run --copy --node bare -- cat data", "1\n")


@pytest.mark.parametrize(
    "options",
    [
        pytest.param(
            {"missing_capabilities": ["namespaces", "fuse", "cgroups"]},
            id="container",
            marks=pytest.mark.ci,
        ),
        *(
            pytest.param(
                {"rootless": True, "missing_capabilities": [name]}, id=name, marks=pytest.mark.slow
            )
            for name in ["fuse", "overlay"]
        ),
    ],
)
def test_it_is_the_default_whatever_keeps_a_worker_from_mounting(start_cluster, options):
    ann = start_cluster(workers=1, **options).login("ann")
    ann.write({"data": "1\n"})

    ann.notes("zg run -- true", DEFAULT_NOTE)
    ann.compare("sh -c 'cp data new; echo 2 >> data'")
