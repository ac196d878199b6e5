"""A worker without mounts copies the workspace. A program that uses an uncopied file fails."""

import pytest

pytestmark = pytest.mark.kinds("no_namespaces", slow=["no_fuse", "no_overlay"])


@pytest.fixture
def large_rows(ann):
    """Together they are too large for each chunk to get all."""
    ann.write({"d/notes": "no row\n"})
    ann.ok("for name in a b c; do yes $name | head -c 12M > d/$name.bin; done")


@pytest.mark.ci
def test_each_chunk_has_the_files_of_all_small_rows(ann):
    ann.write({"d/a": "1\n", "d/b": "2\n"})

    ann.ok("zg run -k --each-file 'd/*' --shell 'cat d/* 2>/dev/null | wc -l'", "2\n2\n")


@pytest.mark.slow
def test_the_large_files_of_other_rows_are_listed_as_they_are(ann, large_rows):
    script = "find d -type f -printf '%p %s %T@\\n' | sort; cat d/notes; ls d | wc -l\n"
    ann.write({"list.sh": script})
    run = "zg run -k --each-file 'd/*.bin' --get ../got"

    ann.ok(f"{run} -- sh list.sh", ann.ok("sh list.sh") * 3)
    ann.ok(f"{run} -- cksum {{file}}", ann.ok("cksum d/*.bin"))
    assert not (ann.home / "got").exists()


@pytest.mark.slow
def test_each_of_many_large_rows_gets_its_own_file(ann):
    ann.ok("mkdir d; head -c 40000000 /dev/urandom | split -b 200000 - d/")

    ann.ok("zg run -k --each-file 'd/*' -- cksum {file}", ann.ok("cksum d/*"))


@pytest.mark.slow
@pytest.mark.parametrize(
    "use",
    [
        "cat d/*.bin | cksum",
        "grep -rc b d",
        "cp -r d copy",
        "mv d moved",
        "ln d/?.bin .",
        "chmod 600 d/*",
        "truncate -s 1 d/*",
    ],
)
def test_a_chunk_that_uses_the_large_file_of_another_row_fails(ann, large_rows, use):
    ann.write({"use.sh": f"echo > mark; ({use}) 2>/dev/null; true\n"})

    ann.fails("zg run --each-file 'd/*.bin' -- sh use.sh", "3 of 3", "another row")

    results = ann.ok("zg job ls last.1")
    assert "mark" in results and "b.bin" not in results


@pytest.mark.slow
def test_the_renamed_file_of_another_row_is_no_result(ann, large_rows):
    ann.write({"use.sh": "mkdir renamed; mv d/*.bin renamed\n"})

    ann.fails("zg run --each-file 'd/*.bin' -- sh use.sh", "3 of 3", "another row")

    results = ann.ok("zg job ls last.1")
    assert "renamed/a.bin" in results and "renamed/b.bin" not in results


@pytest.mark.slow
def test_the_fix_for_the_files_of_other_rows_works(ann, large_rows):
    line = "--each-file 'd/*.bin' --shell 'cat d/*.bin | cksum'"

    ann.fails(f"zg run {line}", f"--input '{ann.directory}/d'")
    ann.ok(f"zg run --input d {line}", ann.ok("cat d/*.bin | cksum") * 3)


@pytest.mark.slow
@pytest.mark.parametrize(
    "use, missing",
    [
        ("cat ~/data/a", "data"),
        ("test -e ~/data/a", "data"),
        ("ls ~/data/*", "data"),
        ("cat ../data/a", "data"),
        ("cat $DATA/a", "data"),
        ("factor 6", "bin/factor"),
        ("cat ~/.toolrc", ".toolrc"),
        ("python3 -c 'import mine'", ".local/lib"),
    ],
)
def test_a_chunk_that_uses_the_rest_of_the_home_fails(ann, use, missing):
    site = ann.ok("python3 -m site --user-site; true").strip()
    ann.write({"../data/a": "1\n", "../.toolrc": "2\n", f"{site}/mine.py": ""})
    ann.write({"../bin/factor": "#!/bin/sh\n", "use.sh": f"{use} 2>/dev/null || echo default\n"})
    ann.profile = "export DATA=~/data PATH=~/bin:$PATH; "

    ann.fails("zg run -- sh use.sh", f"no copy of {ann.home}/{missing}.")


@pytest.mark.slow
def test_a_command_that_names_a_directory_outside_the_project_is_refused(cluster, ann):
    ann.write({"../data/deep/a": "1\n"})

    ann.fails("zg run --shell 'find ~/data -type f | wc -l'", f"{ann.home}/data", "--input")
    if "namespaces" not in cluster.missing_capabilities:
        ann.ok("zg run --input ~/data --shell 'find ~/data -type f | wc -l'", "1\n")


@pytest.mark.needs("make")
@pytest.mark.slow
@pytest.mark.parametrize(
    "line, script",
    [
        ("sh use", "find ~/data -type f | wc -l"),
        ("sh use", 'D=../data\nn=$(find "${D}" \\\n  -type f | wc -l); echo $n'),
        ("sh use", "du -sb $DATA | cut -f1"),
        ("sh use", "find .. -name a | wc -l"),
        ("sh use", "stat -c %s ~/loose"),
        ("sh use", "grep -rl 1 ~"),
        ("sh use", "ls -al .. | grep -c ^d"),
        ("sh use", "cp -r ../data $TMPDIR/copy; ls $TMPDIR"),
        ("sh use", 'find "../raw data" -type f | wc -l'),
        ("sh use", 'for d in ~/data; do find "$d" -type f | wc -l; done'),
        ("sh use", 'D=${NONE:-$HOME/data}; find "$D" -type f | wc -l'),
        ("sh use", "du -sb ~/d*"),
        ("sh use", "sh inner.sh"),
        ("sh use", "scripts/count"),
        ("make -s -C scripts", ""),
        ("make -s", ""),
        ("python3 use", "import os; os.system('find ../data -type f | wc -l')"),
        ("--shell 'find ~ -name a | wc -l'", ""),
    ],
)
def test_a_script_that_examines_the_rest_of_the_home_is_refused(ann, line, script):
    makefile = "D := ../data\nall:\n\t@echo $(words $(shell find $(D) -type f))\n"
    ann.write({"../data/deep/a": "1\n", "../loose": "2\n", "use": f"{script}\n"})
    ann.write({"inner.sh": "tar cf - ../data | tar tf - | wc -l\n", "Makefile": makefile})
    ann.write({"scripts/Makefile": "all:\n\t@find $(HOME)/data\n", "../raw data/a": "3\n"})
    ann.write({"scripts/count": '#!/bin/sh\nfind "$(dirname "$0")/../../data" | wc -l\n'})
    ann.ok(r"printf '# \351\n' >> scripts/count; chmod +x scripts/count")
    ann.profile = "export DATA=~/data; "

    ann.fails(f"zg run {line}", "outside the project: send them with --input", str(ann.home))


@pytest.mark.slow
def test_a_walk_from_the_home_is_refused(ann):
    ann.write({"../data/a": "1\n"})

    ann.fails("cd && zg run --shell 'find -name a | wc -l'", "--input")
    ann.fails("cd && zg run --shell 'du -sb data'", "--input")


@pytest.mark.slow
def test_a_script_may_examine_what_is_copied(cluster, ann):
    script = "# find ~/data\nfind . -name a; stat -c %s d/a; cd ..\n"
    ann.write({"../data/a": "1\n", "d/a": "2\n", "use.sh": script, "out.sh": "find ../data\n"})

    ann.ok("zg run -- sh use.sh", ann.ok("sh use.sh"))
    if "namespaces" not in cluster.missing_capabilities:
        ann.ok("zg run --input ~/data -- sh out.sh", ann.ok("sh out.sh"))


@pytest.mark.needs("make")
@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        "make -s",
        "sh say.sh",
        "wc -l README",
        "sh up.sh",
    ],
)
def test_a_mention_of_a_walker_refuses_no_job(ann, line):
    makefile = "all:\n\t@echo 1\ndist:\n\ttar zcf ../a.tgz -C .. a; tar xf - -C $(HOME)\n"
    ann.write({"../data/a": "1\n", "src/a": "", "Makefile": makefile})
    ann.write({"say.sh": 'echo "Could not find config in $HOME" > /dev/null\n'})
    ann.write({"README": "You can find the data in ~/data or in ..\n"})
    ann.write({"up.sh": "cd src && ls -la .. | wc -l\n"})

    ann.ok(f"zg run -- {line}", ann.ok(line))


@pytest.mark.slow
def test_the_fix_for_a_refused_script_works(ann):
    ann.write({"../data/a": "1\n", "use.sh": "find ~/data 2> /dev/null || echo hidden\n"})

    ann.fails("zg run -- sh use.sh", f"zg allow --hide {ann.home}/data")
    ann.ok("zg allow --hide ~/data")
    ann.ok("zg run -- sh use.sh", "hidden\n")


@pytest.mark.slow
def test_a_command_may_name_the_home(ann):
    ann.write({"../data/a": "1\n"})

    ann.ok("zg run --shell 'cd ~ && ls $HOME'", ann.ok("ls ~"))


@pytest.mark.slow
def test_a_pattern_in_the_home_does_not_count_nothing(ann):
    ann.write({"../data/a": "1\n", "count.sh": "ls $1 | wc -l\n"})

    ann.fails('zg run -- sh count.sh "$HOME/data/*"', str(ann.home))


@pytest.mark.slow
def test_a_copy_of_a_placeholder_is_no_result(ann):
    ann.write({"../data/a": "1\n", "use.sh": "cp -P ~/data copy\n"})

    ann.fails("zg run -- sh use.sh", "'copy' is not kept")


@pytest.mark.ci
def test_the_file_of_a_row_is_an_ordinary_file(ann):
    ann.write({"d/a": "1\n", "d/b": "2\n", "other": "3\n"})

    ann.ok("zg run -k --each-file 'd/*' -- stat -c %h {file} other", "1\n" * 4)
    ann.ok("zg run --each-file 'd/*' --input '{file}:again' -- gzip {file}")


@pytest.mark.slow
def test_a_script_with_the_path_of_the_home_fails(ann):
    ann.write({"../data/a": "1\n", "use.sh": f"cat {ann.home}/data/a || echo default\n"})

    ann.fails("zg run -- sh use.sh", str(ann.home))


@pytest.mark.own_cluster
@pytest.mark.slow
def test_the_fixes_for_the_rest_of_the_home_work(cluster, ann):
    ann.write({"../data/a": "1\n", "use.sh": "cat ~/data/a 2>/dev/null || echo default\n"})

    if "namespaces" in cluster.missing_capabilities:
        ann.fails("zg run -- sh use.sh", f"zg allow --shared {ann.home}/data")
        cluster.workers[0].root.ok(f"mkdir -p {ann.home}/data; echo 2 > {ann.home}/data/a")
        cluster.operator.ok(f"zg user set-unix-user ann ann:{ann.user_id}")
        ann.ok("zg allow --shared ~/data")
        ann.fails("zg run --cache -- sh use.sh", f"zg allow --remove {ann.home}/data")
        ann.ok("zg run --node worker1 -- sh use.sh", "2\n")
    else:
        ann.fails("zg run -- sh use.sh", f"--input {ann.home}/data")
        ann.ok("zg run --input ~/data -- sh use.sh", "1\n")

    ann.ok("zg allow --hide ~/data")
    ann.ok("zg run -- sh use.sh", "default\n")


@pytest.mark.slow
def test_a_chunk_ends_as_soon_as_it_has_missed_a_file(ann):
    ann.write({"../data/a": "1\n", "use.sh": "cat ~/data/a; sleep 20; echo late\n"})

    ended = ann.run("zg run -- sh use.sh")

    assert "no copy of" in ended.error and not ended.output, ended


@pytest.mark.ci
def test_a_chunk_that_misses_a_file_does_not_fail_the_next(ann):
    ann.write({"../data/a": "1\n", "use.sh": "[ $ZG_CHUNK != 2 ] || cat ~/data/a; true\n"})

    ann.fails("zg run --node worker1 --jobs 1 --array 1-4 -- sh use.sh", "1 of 4 chunks")


@pytest.mark.needs("git")
@pytest.mark.slow
def test_the_home_has_its_names_the_project_and_the_settings_of_git(ann):
    ann.write({"../data/a": "1\n", "../.gitconfig": "[user]\nname = Ann\n", "file": "2\n"})
    script = f"ls ~; cat ~/'{ann.directory.name}'/file; git config user.name; cat ~/absent; true\n"
    ann.write({"look.sh": f"exec 2>/dev/null\n{script}"})

    ann.ok("zg run -- sh look.sh", ann.ok("sh look.sh"))


@pytest.mark.ci
def test_what_a_chunk_writes_to_the_home_is_its_result_alone(ann):
    ann.write({"../.gitconfig": "#\n", "../data/a": ""})
    ann.write({"write.sh": "cat ~/.gitconfig ~/new; echo $1 | tee ~/new >> ~/.gitconfig\n"})

    run = "zg run --node worker1 --jobs 1 --param n=1-3 --get ../got"
    ann.ok(f"{run} -- sh write.sh {{n}}", "#\n" * 3)

    home = f"../got/n=3/.zg/root{ann.home}"
    ann.ok(f"ls -A {home}; cat {home}/.gitconfig", ".gitconfig\nnew\n#\n3\n")


@pytest.mark.slow
def test_a_directory_beside_a_project_in_tmp_is_not_missed_silently(ann):
    ann.ok("mkdir /tmp/near /tmp/next; echo 1 > /tmp/next/file")
    ann.ok("echo 'cat ../next/file; true' > /tmp/near/use.sh")

    ann.fails("cd /tmp/near && zg run -- sh use.sh", "no copy of /tmp/next.")


@pytest.mark.slow
def test_large_rows_outside_the_project_have_their_neighbours(cluster, ann, large_rows):
    ann.ok("mv d ../d")
    ann.write({"use.sh": 'cksum "$1"; ls ../d; ls -go ../d/*.bin | cut -d" " -f3\n'})
    ann.write({"notes.sh": "cat ../d/notes; true\n"})
    run = "zg run -k --each-file '../d/*.bin'"

    if "namespaces" in cluster.missing_capabilities:
        return ann.fails(f"{run} -- sh use.sh {{file}}", "sandbox")

    local = ann.ok("for file in ../d/*.bin; do sh use.sh $file; done")
    ann.ok(f"{run} -- sh use.sh {{file}}", local)
    ann.fails(f"{run} -- sh notes.sh", f"no copy of {ann.home}/d/notes.")
    ann.fails(f"{run} --shell 'find ../d -type f'", "--input", f"{ann.home}/d")
