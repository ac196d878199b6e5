"""What a program writes comes back, stays shared, or fails. A worker's data is read in place."""

import re

import pytest


@pytest.fixture
def workers(cluster):
    """The owners of the workers. Their data directories are emptied after the test."""
    yield [machine.owner for machine in cluster.workers]
    for machine in cluster.workers:
        machine.clear_data_dirs()


@pytest.mark.kinds("rootless", ci=["bare"], slow=["root"])
def test_a_write_to_a_worker_fails_with_hints_that_work(ann, workers, kind):
    ann.write({"save.sh": "echo 1 > /scratch/model\n"})
    run = "zg run --node worker1 --get . --force -- sh save.sh"

    ended = ann.run(run)
    assert ended.code != 0, ended

    ann.ok(re.search("on the workers: (.*)", ended.error)[1])
    ann.ok(f"{run} && ls /scratch && zg allow --remove /scratch > /dev/null", "")
    workers[0].ok("cat /scratch/model", "1\n")

    if kind != "bare":
        ann.ok(re.search(r"its files back: (.*?)\. ", ended.error)[1])
        ann.ok(run)
        ann.ok("cat /scratch/model", "1\n")


@pytest.mark.kinds("rootless", slow=["root"])
def test_the_paths_in_tmp_that_a_command_names_are_inputs_and_results(ann):
    ann.ok("mkdir /tmp/in; echo 1 > /tmp/in/a; echo 2 > /tmp/other; ln -s in /tmp/link")
    ann.write({"work.sh": "cat $1/* > $2.txt; rm -r $1; mktemp; test ! -e /tmp/other\n"})

    ann.ok("zg run -- cat /tmp/link/a", "1\n")
    ann.ok("zg run --get . -- sh work.sh /tmp/in /tmp/all")
    ann.ok("zg job ls last | grep -c tmp/tmp; cat /tmp/all.txt && test ! -e /tmp/in", "0\n1\n")

    # The second sweep reads the results of the first, and replaces them.
    sweep = "zg run --param n=1,2 --get . --merge --"
    ann.ok(f"{sweep} cp /tmp/all.txt /tmp/copy{{n}}")
    ann.ok(f"{sweep} sed -i s/1/x{{n}}/ /tmp/copy{{n}}")
    ann.ok("zg run --shell 'ls /tmp/copy* | wc -l'; cat /tmp/copy*", "2\nx1\nx2\n")
    ann.ok("rm /tmp/{other,link,all.txt,copy1,copy2}")


@pytest.mark.kinds("rootless", slow=["root", "bare"])
def test_data_on_a_worker_needs_no_twin_and_affects_no_other_job(ann, workers, kind):
    ann.ok("touch /data/mine; zg allow /data")
    ann.write({"count.sh": "ls /data/big/* 2> /dev/null | wc -l; hostname\n"})
    workers[0].ok("mkdir /data/big; echo 1 > /data/big/a; echo 2 > '/data/big/b: c'")

    if kind != "bare":
        ann.notes("zg run --node worker1 -- sh count.sh", "--input worker:worker1/data/big")
    ended = ann.succeeds("zg run --input worker:worker1/data/big -- sh count.sh")
    assert ended.output == "2\nworker1\n" and "looked for" not in ended.error, ended
    ann.ok("zg run -k --each-file 'worker:/data/big/*' -- cat {file}", "1\n2\n")
    ann.ok("zg run --node worker2 -- sh count.sh", "0\nworker2\n")

    assert ann.run("zg run --input worker:/data/big -- rm /data/big/a").code != 0
    ann.fails("zg run --input worker:worker2/data/big -- true", "no directory", "worker2")
    workers[1].ok("mkdir /data/big; touch /data/big/a")
    ann.fails("zg run --each-file 'worker:/data/big/*' -- cat {file}", "differs between")


@pytest.mark.ci
@pytest.mark.needs("git")
def test_git_sees_a_file_that_was_replaced_by_one_of_the_same_size_and_age(ann):
    ann.write({"f": "1\n", "../g": "2\n"})
    ann.ok("touch -d 2020-01-01 f ../g; git init -q; git add f; sleep 1; cp -p ../g f")

    ann.ok("zg run -- git diff --name-only", "f\n")


def test_files_of_failed_chunks_are_apart_and_a_row_has_the_files_of_one_run(ann):
    sweep = "zg run --name fit --param x=a,b --get out --shell"
    ann.ok(f"{sweep} 'touch result extra edited'; echo mine > out/x=a/edited")

    assert ann.run(f"{sweep} 'echo 2 > result; test {{x}} = a'").code == 1
    ann.ok("zg get fit.failed out")

    files = ann.ok("cd out; find failed x=* -type f | sort").split()
    assert files == ["failed/x=b/result", "x=a/edited", "x=a/result"]
    ann.ok("ls out/.zg/replaced/*/x=b", "edited\nextra\nresult\n")


@pytest.mark.ci
def test_a_job_awaits_a_complete_download_and_can_be_kept(ann):
    def expires():
        return ann.json("job info last", "job")["expires_at"] is not None

    ann.ok("zg run -- touch a b; zg get last/a")
    assert not expires()
    ann.ok("zg get last")
    assert expires()
    ann.ok("zg job keep last")
    assert not expires()
    ann.ok("zg job keep --undo last")
    assert expires()

    ann.ok("zg run --get . -- touch c")
    assert expires()
