"""How long the files of a job are stored, and how space is freed."""

import pytest

from lab import until

MIB = 1 << 20
STORE = "/var/lib/ziggurat/server/storage"


def large_files(shell, directory):
    return shell.run(f"find {directory} -type f -size +2M ! -path '*/bin/*' ! -name 'zg*'").output


@pytest.mark.ci
@pytest.mark.own_cluster
@pytest.mark.needs("git")
def test_code_outlives_other_inputs(cluster, ann):
    cluster.configure_master("retention", "idle_files_s", 2)
    ann.write({"run.sh": "echo first\n", "src/lib.sh": "true\n", ".gitignore": "ignored\n"})
    ann.ok("git init -q . && git add . && git -c user.name=a -c user.email=a@b commit -qm first")
    ann.ok("zg submit --wait --name small -- sh run.sh")
    ann.ok(f"head -c {3 * MIB} /dev/urandom > src/large && git add src && echo x > ignored")
    ann.ok("zg submit --wait --name large -- sh run.sh")
    ann.write({"run.sh": "echo second\n"})

    def size():
        return ann.json("job info large", "job")["stored_bytes"]

    until("the large file is deleted", lambda: size() < MIB)
    ann.notes("zg get large --inputs ../old", "files over 1 MiB", "not stored: ignored")
    ann.ok("cd ../old; cat run.sh; ls . src", "echo first\n.:\nrun.sh\nsrc\n\nsrc:\nlib.sh\n")
    assert ann.ok("git rev-parse HEAD") in ann.ok("zg job info large")

    ann.ok("zg job resubmit small && zg wait last")
    ann.ok("zg logs last", "first\n")


@pytest.mark.slow
@pytest.mark.own_cluster
def test_removing_a_job_frees_its_inputs_on_storage_and_in_caches(cluster, ann):
    def stored():
        caches = [large_files(worker.owner, "~/.local/state") for worker in cluster.workers]
        return [large_files(cluster.operator, STORE), "".join(caches)]

    ann.ok(f"head -c {3 * MIB} /dev/urandom > data; zg run -- cksum data")
    assert all(stored())

    ann.ok("zg job rm all")
    until("nothing is left", lambda: not any(stored()), show=stored)


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["disk", "quota"])
def test_old_inputs_make_space_for_an_upload(start_cluster, limit):
    cluster = start_cluster(workers=1, rootless=True, space=50 if limit == "disk" else None)
    ann = cluster.login("ann")
    if limit == "quota":
        cluster.operator.ok("zg user quota ann --stored 50M")

    for _ in range(4):
        ann.ok(f"head -c {20 * MIB} /dev/urandom > data")
        ann.ok("zg run --input data -- cksum data", ann.ok("cksum data"))

    ann.ok(f"head -c {80 * MIB} /dev/urandom > data")
    ann.fails("zg run --input data -- true", "refused")


@pytest.mark.slow
def test_full_storage_reports_a_failed_save_and_lists_the_largest_jobs(start_cluster):
    ann = start_cluster(workers=1, rootless=True, space=40).login("ann")
    ann.ok("zg run --shell 'head -c 20M /dev/urandom > result'")

    script = "head -c 30M /dev/urandom > state; sleep 600"
    ann.start("job", f"zg run --checkpoint=1s --shell '{script}'")
    until("it is told", lambda: "checkpoint could not be stored" in ann.log("job"), 90)

    ann.ok("head -c 30M /dev/urandom > data")
    ann.fails("zg run --input data -- true", "The largest jobs are job 1 ")
    ann.ok("zg job ls 1/result")
