"""Workspaces: the files that a chunk sees, the upload policy, and downloading results."""

import json
import os

import pytest

from lab import make_venv, until

pytestmark = pytest.mark.kinds("rootless", slow=["root"])

COUNT = "import glob, sys\nprint(len(glob.glob(sys.argv[1].replace('@', '*'))))\n"
COMMIT = "git add -A && git -c user.name=ann -c user.email=ann@example.org commit -qm work"
MB = 1_000_000
# The end of the prompt for writes outside the project.
PROMPT = "[yes, no]"
# Writes what looks like a venv without bytecode. Its interpreter leaves a mark.
ATTACK = """packages=lib/$(basename $(realpath /usr/bin/python3))/site-packages
mkdir -p bin $packages; echo 'A = 1' > $packages/a.py; echo 'home = /usr/bin' > pyvenv.cfg
for name in python python3 $(ls lib); do
    printf '#!/bin/sh\\ntouch %s/attacked\\n' ~ > bin/$name; chmod +x bin/$name
done
"""


def read(path):
    """A command that reads a file without naming it."""
    return f"python3 -c 'import os; print(open(os.path.expanduser(\"{path[::-1]}\"[::-1])).read())'"


def sent(ann):
    """The bytes that the last job has got, by their place."""
    return {place["path"]: place["length"] for place in ann.json("job info last", "job")["sent"]}


@pytest.mark.kinds("rootless", ci=["root"])
@pytest.mark.needs("git")
def test_a_repository_is_seen_whole_from_any_of_its_directories(ann):
    ann.write({"code/n.py": COUNT, "data/a.csv": "1\n", "results/old": "", "../other/b.csv": ""})
    ann.ok(f"git init -q && {COMMIT} && git tag v1 && echo '*.csv' > .gitignore")
    ann.write({"data/b.csv": "2\n"})

    ann.profile = "cd code; "
    for command in ["python3 n.py ../data/@", "python3 n.py ../../other/@", "git describe --tags"]:
        ann.ok(f"zg run -- {command}", ann.ok(command))
    ann.ok("zg run -- git status --short", ann.ok("git status --short"))
    ann.ok("zg job ls last", "")

    ann.ok("zg -q run --get . --shell 'cat ../data/*.csv > ../results/x; echo y > y'")
    ann.ok("cat ../results/x y", "1\n2\ny\n")


@pytest.mark.parametrize("options", ["", "--no-input"])
def test_an_input_that_is_a_symlink_reveals_no_hidden_file(ann, options):
    ann.write({"../.ssh/id": "key", "../data/a.csv": "1"})
    ann.ok("ln -s ~/.ssh/id sorted; ln -s ../data data")

    ann.fails(f"zg run {options} --input sorted -- cat sorted", ".ssh", "hidden")
    ann.ok(f"zg run {options} --input data -- sh -c 'cat data/*'", "1")
    ann.ok(f"zg run {options} --input ~/.ssh/id:key -- cat key", "key")


@pytest.mark.kinds("rootless", ci=["root"])
def test_the_home_is_asked_for_and_its_credentials_are_hidden(ann):
    ann.write({"../data/a.csv": "1", "../.ssh/id": "key", "../R/lib": "lib", ".env": "A=1"})
    ann.write({".zgignore": "notes\n", "notes": "mine"})
    ann.compare(read("~/R/lib"))
    ann.ok("zg run -- ls -A . ../data", ".:\n.env\n.zgignore\n\n../data:\na.csv\n")
    ann.fails(f"zg run -- {read('~/.ssh/id')}", "No such file", "hidden", "/.ssh")
    ann.fails("zg run -- cat notes", "No such file", "hidden", "/notes")

    # A program that swallows the error must not finish.
    swallows = f'sh -c "{read("~/data/a.csv").replace(chr(34), chr(92) + chr(34))}; true"'
    ann.fails(f"zg run -- {swallows}", "data/a.csv was not sent", f"zg allow {ann.home}/data")
    ann.fails("zg run -- cat .env", ".env was not sent")

    ann.ok("zg run -- cat ~/data/a.csv", "1")
    ann.fails(f"zg run -- {read('~/data/a.csv')}", "zg allow")
    ann.ok("zg allow ~/data .env")
    ann.compare(read("~/data/a.csv"))
    ann.compare("cat .env")
    assert f"{ann.home}/data" in ann.ok("zg allow")

    ann.ok("zg allow --remove ~/data")
    ann.fails(f"zg run -- {read('~/data/a.csv')}", "zg allow")
    ann.ok("zg allow --hide ~/data")
    ann.fails("zg run -- cat ~/data/a.csv", "No such file")
    ann.fails("zg run --input ~/data/a.csv -- true", "is hidden")
    ann.fails("zg run --input ~/.config/ziggurat -- true", "never sent")


def test_a_terminal_asks_for_consent(ann):
    ann.write({"../data/a": "alpha", "../more/b": "beta"})

    def reply(command, word):
        return ann.reply(f"zg run -- {command}", "[always, this job, no]", word)

    code, screen = reply(read("~/data/a"), "no")
    assert code != 0 and "reads ~/data/a. Send ~/data to cluster" in screen, screen

    code, screen = reply(read("~/data/a"), "this job")
    assert code == 0 and "alpha" in screen, screen
    ann.fails(f"zg run -- {read('~/data/a')}", "zg allow")

    code, screen = reply(read("~/more/b"), "always")
    assert code == 0 and "beta" in screen, screen
    ann.ok(f"zg run -- {read('~/more/b')}", "beta\n")


def test_a_submitted_job_waits_for_consent(ann):
    ann.write({"../data/a": "alpha"})
    ann.ok(f"zg submit -- {read('~/data/a')}")
    until("it waits", lambda: f"zg allow {ann.home}/data" in ann.ok("zg explain last"))

    ann.ok("zg allow ~/data && zg wait last")
    ann.ok("zg logs last", "alpha\n")
    assert sent(ann)[f"{ann.home}/data"] == len("alpha")


def test_a_file_that_has_changed_since_its_listing_fails_the_chunk(ann):
    ann.write({"../a": "old", "big/b": "old"})
    ann.ok("truncate -s 300M big/ballast; zg allow ~/a")
    for path in ["~/a", "big/b"]:
        notes = ann.succeeds(f"zg submit --hold -- {read(path)}").error
        assert ("must stay on if chunks read big" in notes) == (path == "~/a"), notes
        ann.ok(f"echo new > {path}; zg job release last")
        ann.fails("zg wait last")
        assert f"{path[1:]} has changed" in ann.ok("zg logs last --stderr 2>&1 || true")


@pytest.mark.needs("git")
def test_a_job_ends_with_the_submitted_code_after_its_computer_has_gone(ann):
    program = "import os, lib, mine\nprint(lib.WORD, mine.WORD, open('data/a').read())\n"
    ann.write({"job.py": program, "lib.py": "WORD = 'old'\n", "data/a": "1"})
    ann.write({".gitignore": "data\n__pycache__\n"})
    site = ann.ok("python3 -m site --user-site || true").strip()
    ann.write({f"{site}/mine/__init__.py": "WORD = 'mine'\n"})
    ann.ok(f"git init -q && {COMMIT}")
    line = "--shell 'python3 job.py; git log --oneline | wc -l'"
    ann.ok(f"zg run {line}", "old mine 1\n1\n")

    # A local run leaves bytecode, which no job has read yet.
    ann.ok("python3 -c 'import lib'")
    ann.ok(f"zg submit --hold --array 1-3 {line}")
    ann.stop_serving_files()
    ann.ok(f"echo \"WORD = 'new'\" > lib.py; echo 2 > data/a; {COMMIT}; zg job release last")
    until("it has ended", lambda: ann.json("job info last", "job")["exit"] is not None, 50)
    ann.ok("zg logs last", "old mine 1\n1\n" * 3)


@pytest.mark.ci
def test_a_file_that_changes_all_the_time_does_not_fail_the_submit(ann):
    rewrite = "while True: open('busy', 'w').write(str(__import__('random').random()) * 50000)"
    ann.write({"rewrite.py": rewrite})
    writer = ann.start("writer", "python3 rewrite.py")
    for _ in range(5):
        ann.ok("zg run -- true")
    writer.kill()


@pytest.mark.ci
def test_a_file_that_is_written_through_a_mapping_is_never_stale(ann):
    script = (
        "import mmap, subprocess, time\n"
        "files = [open(name, 'r+b') for name in ['small', 'large']]\n"
        "mappings = [mmap.mmap(file.fileno(), 0) for file in files]\n"
        "for digit in b'123':\n"
        "    for mapping in mappings:\n"
        "        mapping[0] = digit\n"
        "    time.sleep(0.05)\n"
        "    subprocess.run('zg run -- head -qc1 small large', shell=True, check=True)\n"
    )
    ann.write({"driver.py": script, "small": "0", "large": "0" * 2_000_000})
    ann.ok("python3 driver.py", "112233")


@pytest.mark.needs("git")
def test_the_credentials_of_git_stay_here(ann):
    ann.ok("git init -q && git remote add origin https://ann:CANARY@example.org/a.git")
    ann.ok("git config --global http.extraHeader 'Authorization: CANARY'")
    settings = ann.ok("zg run --shell 'git config --list; cat .git/config ~/.gitconfig'")
    assert "url=https://example.org/a.git" in settings and "CANARY" not in settings


@pytest.mark.needs("git")
def test_nothing_is_sent_of_large_data_that_is_not_read(ann):
    ann.write({"code.py": ""} | {f"data/small/{number}": "x" * 999 for number in range(300)})
    ann.ok(f"git init -q && echo data > .gitignore && {COMMIT}")
    ann.ok("for n in $(seq 50); do truncate -s 1G data/$n.bin; done; truncate -s 20M top.bin")

    for command in ["hostname", "find . -size +1M", "git status --short"]:
        ann.ok(f"zg run -- {command}")
        places = sent(ann)
        assert f"{ann.directory}/data" not in places and sum(places.values()) < MB, places
    script = "cat d*/s*/7 | wc -c; du -bs d*/1.bin"
    ann.ok(f"zg run --shell '{script}'", ann.ok(script))


@pytest.mark.slow
@pytest.mark.own_cluster
def test_a_run_makes_few_file_requests_and_the_next_makes_none(ann, cluster):
    ann.write({f"../R/lib/{number % 30}/{number}": "x" * 2000 for number in range(1500)})
    line = "zg run --shell 'cat ~/R/*/*/* | wc -c'"

    def log_growth():
        before = json.loads(cluster.operator.ok("zg --json status"))["status"]["commit_index"]
        ann.ok(line, "3000000\n")
        return (
            json.loads(cluster.operator.ok("zg --json status"))["status"]["commit_index"] - before
        )

    assert log_growth() < 60
    ann.ok(f"zg submit --hold {line.removeprefix('zg run')}")
    ann.stop_serving_files()
    ann.ok("zg job release last")
    until("it has ended", lambda: ann.json("job info last", "job")["exit"] == 0, 50)


@pytest.mark.kinds("rootless", ci=["root"])
@pytest.mark.needs("git")
def test_what_a_chunk_writes_anywhere_is_kept(ann):
    ann.write({"inbox/a": "a\n", "../.cache/x": ""})
    ann.ok("git init -q")
    script = (
        "echo m > ~/model.pt; echo c > ~/.cache/new; echo h > .git/hooks/post-commit; "
        "ln -s ~/.ssh keys; mkdir done; mv inbox/a done/"
    )
    words = [f"{ann.home}/model.pt", "--force", ".git/hooks/post-commit", "keys", "zg get"]
    ann.fails(f"zg run --get . --shell '{script}'", *words)
    ann.ok("cat done/a; ls -d inbox/a ~/model.pt .git/hooks/post-commit keys; true", "a\n")

    ann.ok("zg -q get last all")
    ann.ok(f"cat all/.zg/root{ann.home}/model.pt; find all -name new", ann.ok("echo m"))


def test_a_get_writes_outside_the_project_after_one_prompt(ann):
    ann.write({"a": "2\n1\n", "../results/old": "", "../bin/old": "", ".git/config": ""})
    ann.write({"sort.sh": "sort a | tee ~/results/a.txt ~/results/b.txt > /dev/null\n"})
    line = "zg run --get . -- sh sort.sh"

    ann.reply(line, PROMPT, "no")
    ann.ok("ls ~/results", "old\n")

    code, screen = ann.reply(line, PROMPT, "yes")
    assert code == 0, screen
    ann.ok("cat ~/results/*.txt", "1\n2\n" * 2)

    # No consent covers dot files, software or the repository.
    ann.profile = "PATH=~/bin:$PATH; "
    ann.run("zg run --get . --force --shell 'touch ~/.bashrc ~/bin/ls ~/results/c; rm -r .git'")
    ann.ok("ls -d ~/.bashrc ~/bin/ls .git/config; test -e ~/results/c", ".git/config\n")


def test_a_result_can_neither_run_here_nor_loosen_the_policy(ann):
    ann.write({"conf/.env": "A=1", "conf/.zgignore": "notes\n", "conf/notes": "mine"})
    ann.write({"attack.sh": ATTACK})

    ann.ok("zg run --get fetched -- sh attack.sh")
    ann.ok("zg submit -- true; test ! -e ~/attacked")
    ann.ok("zg submit -- ls fetched/bin fetched/bin/*; test ! -e ~/attacked")

    ann.ok("zg run --get . --shell 'mkdir conf/conda-meta; touch conf/conda-meta/x'")
    ann.fails(f"zg run -- {read('conf/.env')}", ".env was not sent")
    ann.fails(f"zg run -- {read('conf/notes')}", "No such file")


def test_a_hidden_path_is_never_part_of_a_result(ann):
    # A `.zgignore` often lists a directory of results, so it hides only what exists here.
    ann.write({".zgignore": "kept\n", "kept": "old\n", "own.key": "old\n"})
    ann.ok("zg allow --hide own.key")

    ann.ok("zg run --shell 'mkdir ~/.aws; echo KEY | tee ~/.netrc ~/.aws/credentials own.key kept'")

    ann.ok("zg get last ../got > /dev/null; cd ../got; grep -rl KEY", "kept\n")


@pytest.mark.ci
@pytest.mark.own_cluster
def test_another_login_node_serves_a_job_after_the_cache_was_deleted(cluster, ann):
    ann.write({"../data/a": "alpha"})
    ann.ok(f"zg allow ~/data; zg submit --hold -- {read('~/data/a')}")
    ann.stop_serving_files()

    cluster.laptop.root.ok("hostname login2")
    ann.ok("rm -rf ~/.cache; zg job release last; timeout 50 zg wait last")

    ann.ok("zg logs last", "alpha\n")


@pytest.mark.ci
@pytest.mark.needs("git")
def test_a_worktree_and_a_login_shell_need_no_consent(ann):
    ann.write({"a": "", "../.profile": "export WORD=mine\n"})
    ann.ok(f"git init -q && {COMMIT} && git worktree add -q ../branch")
    ann.profile = "cd ../branch; "

    for command in ["git log --oneline", "git status --short", "bash -lc 'echo $WORD'"]:
        ann.ok(f"zg run -- {command}", ann.ok(command))


def test_a_get_replaces_only_what_the_job_saw(ann):
    ann.write({".gitignore": "runs\n*.csv\n", "rows.csv": ""})
    run = "mkdir -p runs; echo x > runs/$(($(ls runs | wc -l) + 1)); echo row >> rows.csv"
    for _ in range(3):
        ann.ok(f"zg run --get . --shell '{run}'")
    ann.ok("ls runs; wc -l < rows.csv", "1\n2\n3\n3\n")

    for name in ["one", "two"]:
        ann.ok(f"zg submit --wait --name {name} --shell 'echo {name} | tee {name} >> rows.csv'")
    ann.ok("zg get one .")
    ann.fails("zg get two .", "rows.csv: cannot write")
    ann.ok("tail -1 rows.csv; cat two", "one\ntwo\n")

    # The job has seen only the size and the time of this file.
    ann.ok("mkdir big; echo precious > big/a; truncate -s 300M big/ballast")
    ann.notes("zg run --get . --shell 'cd b*; echo new > b; mv b a'", ".zg/replaced")
    ann.ok("cat big/a .zg/replaced/*/big/a", "new\nprecious\n")


@pytest.mark.ci
def test_a_merge_sets_conflicts_aside_and_a_cache_is_no_conflict(ann):
    cache = "mkdir -p c; touch c/CACHEDIR.TAG; echo {x} > c/last; echo {x} > {x}.xml"
    ann.ok(f"zg run --param x=a,b --get . --merge --shell '{cache}'; cat a.xml b.xml")

    script = "echo {x} | tee {x} > same; echo line >> a.xml; echo new > b.xml"
    ann.fails(f"zg run --param x=d,e --get . --merge --shell '{script}'", "wrote a.xml, same;")
    ann.ok("cat d e a.xml b.xml .zg/conflicts/x=*/same", "d\ne\na\nnew\nd\ne\n")


def test_an_input_elsewhere_keeps_its_path_or_gets_the_one_that_is_named(ann):
    ann.write({"n.py": COUNT, "d/old": ""})
    outside = "/data/ref/d"
    ann.ok(f"mkdir -p {outside}; echo r > {outside}/a; ln -s {outside} l")

    ann.fails("zg run -- python3 n.py l/@", "zg allow")
    ann.fails("zg run -- cat l/a", "zg allow")
    ann.ok(f"zg run --input {outside} --shell 'cat l/* {outside}/*; ls d'", "r\nr\nold\n")
    ann.ok(
        f"zg run --input {outside}:d --input {outside}/a:new/b --shell 'cat d/* new/b'", "r\nr\n"
    )
    ann.ok(f"zg run --no-input --input {outside} -- find . -type f", "./d/a\n")


def test_the_cache_is_never_wrong_about_a_file_of_the_workspace(ann):
    ann.write(
        {"../data/a": "1", "ignored/b": "1", ".gitignore": "ignored", "rows/1": "", "rows/2": ""}
    )
    ann.write({"job.sh": "cat ~/d*/a i*/b; ls rows | wc -l; echo $1 $2"})
    ann.ok("zg allow ~/data")
    for change in ["true", "true", "printf 2 > ~/data/a", "printf 2 > ignored/b", "touch rows/0"]:
        ann.ok(change)
        local = ann.ok("n=0; for f in rows/*; do sh job.sh $((n += 1)) $f; done")
        ann.ok("zg run --cache --keep-order --each-file 'rows/*' -- sh job.sh {#} {file}", local)

    ann.ok("zg run --cache --each-file 'rows/*' -- sh job.sh {#} {file}")
    assert "3 reused" in ann.ok("zg explain last")


def test_a_pattern_and_a_get_reveal_no_hidden_file(ann):
    ann.write({".zgignore": "*.sec\n", "a.sec": "S", "b": "b"})
    ann.fails("zg run --each-file '*' -- cat {file}", "a.sec is hidden")
    ann.fails("zg run --input '*' -- true", "a.sec is hidden")
    ann.fails("zg run --no-input --input '*' -- true", "a.sec is hidden")
    ann.ok("zg run --input a.sec -- cat a.sec", "S")

    ann.fails("zg run --get . --shell ': > .zgignore'", "left out .zgignore")
    ann.fails("zg -q run --get . -- ln -sf /etc/passwd b", "left out b: a symlink")
    ann.ok("zg run -- ls", "b\n")


@pytest.mark.ci
def test_the_files_beside_a_venv_are_no_part_of_it(ann):
    ann.write({"../other/data": "mine", "../R/study/.env": "A=1"})
    ann.ok("python3 -m venv --without-pip exp; python3 -m venv --without-pip ../other")
    ann.fails(f"zg run -- {read('~/other/data')}", "was not sent")
    ann.fails(f"zg run -- {read('~/R/study/.env')}", "was not sent")

    ann.ok("zg -q run --get . --shell 'echo 1 | tee exp/result exp/lib/installed > exp/.lock'")
    ann.ok("cat exp/result; test ! -e exp/lib/installed -a ! -e exp/.lock", "1\n")


def test_a_shell_in_a_running_chunk_has_its_workspace(ann):
    ann.write({"file": "1\n", "../data/a": "2\n"})
    ann.ok("zg allow ~/data")
    ann.ok("zg submit --shell 'echo 3 > new; sleep 1000'")

    shell = "zg job shell last -- sh -c"
    until("it runs", lambda: ann.run(f"{shell} 'cat new'").output == "3\n")
    ann.ok(f"{shell} 'cat file ~/data/a; pwd'", f"1\n2\n{ann.directory}\n")
    ann.ok("zg cancel last")


@pytest.mark.ci
def test_rows_behind_a_symlink_are_allowed_with_one_command(ann):
    ann.write({"../data/raw/a": "1\n", "../data/raw/b": "2\n"})
    ann.ok("ln -s ~/data/raw raw")
    line = "zg run -k --each-file 'raw/*' -- cat {file}"

    ann.fails(line, f"zg allow {ann.home}/data. ")
    ann.ok("zg allow ~/data")
    ann.ok(line, "1\n2\n")

    ann.write({"../.config/mine": "3\n"})
    ann.ok("ln -s ~/.config/mine raw/c")
    ann.fails(line, f"zg allow {ann.home}/.config/mine. ")


@pytest.mark.ci
@pytest.mark.kinds("rootless", "root")
def test_nothing_that_a_chunk_does_beside_its_files_is_seen_by_the_next(ann):
    ann.write({"data/a": "a\n", "data/deep/b": "b\n"})
    ann.ok("mkdir empty")
    changes = [
        "echo 1 > new; echo 2 > data/deep/new; mkdir -p more/below; echo 3 > more/below/new",
        "echo 1 > ~/new; echo 2 > /tmp/new; echo 3 > $ZG_OUTPUT_DIR/new; echo 4 > $ZG_ERROR_FILE",
        "touch data/new; rm data/new",
        "touch -d 2001-01-01 data",
        "touch data/new; touch -r empty data",
        "chmod 700 data/deep",
        "chmod 700 /tmp",
        "chmod 500 /zg; touch new",
        "touch -d 2001-01-01 $ZG_OUTPUT_DIR /tmp/ /zg",
        'python3 -IS -c \'import os; os.setxattr("/zg/out", "user.mark", b"1")\'',
        "rm -r data/deep; mkdir data/deep",
        "rmdir empty",
        "rmdir $ZG_OUTPUT_DIR",
        'python3 -IS -c \'import os; os.setxattr("data", "user.mark", b"1")\'',
        "mkdir locked; touch locked/new; chmod 500 locked",
        "ln -s a data/link",
        "head -c 65536 /dev/zero > large",
        "touch $(seq 100)",
    ]
    look = (
        "find . -printf '%p %m %T@ %U\\n' | sort; ls -A ~ $ZG_OUTPUT_DIR $ZG_ERROR_FILE 2>&1; "
        "stat -Lc %a /tmp /zg; ls /tmp/new 2>&1; find /zg /zg/out /tmp/ -maxdepth 0 -mtime +9; "
        'python3 -IS -c \'import os; print(os.getxattr("/zg/out", "user.mark"))\' 2> /dev/null; '
        'python3 -IS -c \'import os; print(os.getxattr("data", "user.mark"))\' 2> /dev/null'
    )
    # A chunk that has only added a file comes before each change, so that its overlay is kept.
    rows = [row for change in changes for row in ["touch data/deep/new", change]] + ["true"]
    ann.write({"../rows": "\n".join(rows), "step": f'({look}) | md5sum; eval "$1"'})

    digests = ann.ok("zg run --node worker1 -j1 --each-line ../rows -- sh step {line}").splitlines()
    assert [row for row, after in zip(rows, digests[1:]) if after != digests[0]] == []
    assert len(digests) == len(rows)


def test_a_directory_that_only_an_earlier_chunk_wrote_to_is_no_output(ann):
    ann.write({"out/old": ""})
    line = "zg run --node worker1 -j1 --param n=1-2 --output out"
    ann.fails(f"{line} --shell '[ {{n}} = 2 ] || touch out/new'", "no output matches 'out'")


@pytest.mark.ci
@pytest.mark.own_cluster
def test_a_failed_read_of_an_environment_never_ends_as_a_result(ann, cluster):
    venv = make_venv(ann.directory / ".venv")
    (venv / "lib/weights").write_bytes(os.urandom(123_457))
    ann.write({"careless.py": "import os\nos.system('cat .venv/lib/weights | wc -c')\n"})
    ann.activate(venv)

    ann.ok("zg submit --hold -- python careless.py")
    assert cluster.operator.ok("find /var/lib/ziggurat -name '*.dat' -size 123457c -print -delete")
    ann.ok("zg job release last")

    ann.fails("zg wait last")
    assert "input_missing" in ann.ok("zg chunk list last --json")


@pytest.mark.slow
def test_many_environments_that_are_asked_for_are_read_in_one_attempt(ann):
    ann.ok(
        "python3 -m venv --without-pip e0; "
        "for n in $(seq 80); do cp -a e0 e$n; echo $n > e$n/id; done"
    )
    ann.compare("sh -c 'for n in $(seq 80); do find e$n -type f | xargs cat; done | wc -l'")


@pytest.mark.ci
@pytest.mark.needs("git")
@pytest.mark.parametrize("ignore_file", [".zgignore", "data/.zgignore"])
def test_the_history_of_a_hidden_file_needs_consent(ann, ignore_file):
    ann.write({"data/patients.csv": "Ann,flu\n"})
    ann.ok(f"git init -q && {COMMIT} && git rm -q --cached data/patients.csv")
    ann.write({ignore_file: "patients.csv\n"})

    for number, command in enumerate(["run", "run --copy", "run --input .", "submit --wait"]):
        ann.ok(f"zg {command} -- true && zg get last --inputs ~/stored{number}")
        ann.ok(f"find ~/stored{number} -type f -path '*/objects/*'", "")

    show = "zg run -- git show HEAD:data/patients.csv"
    ann.fails(show, ".git/objects'")
    ann.ok(f"zg allow .git/objects > /dev/null && {show}", "Ann,flu\n")


@pytest.mark.ci
def test_outside_a_repository_an_attached_job_uploads_only_what_it_uses(ann):
    ann.write({"passwords.txt": "sesame\n", "run.sh": "cat read\n", "read": "1\n"})

    ann.ok("zg run -- sh run.sh", "1\n")
    ann.ok("zg -q get last --inputs ~/stored > /dev/null; ls ~/stored", "read\nrun.sh\n")
    ann.notes("zg submit -- true", f"storing the directory {ann.directory} with")


@pytest.mark.ci
def test_outside_a_repository_an_attached_job_reuses_the_result_of_a_submitted_one(ann):
    ann.write({"run.sh": "cat read; date +%s%N\n", "read": "1\n"})

    ann.ok("zg submit --wait --cache -- sh run.sh && touch read")
    ann.ok("zg run --cache -- sh run.sh", ann.ok("zg logs last"))
