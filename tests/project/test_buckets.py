"""From bucket to bucket, on a real S3 server, as a user who has only `~/.aws`."""

import hashlib
import json
import os

import pytest

from lab import Cluster, until
from lab.store import KEY, SECRET, Store

pytestmark = pytest.mark.public

SPACE_MIB = 100
RANDOM = "cat /proc/sys/kernel/random/uuid"

MAKE_IMAGE = """set -e; mkdir -p ../image/root/bin; cd ../image; cp /bin/busybox root/bin
for name in sh cat md5sum; do ln -s busybox root/bin/$name; done; tar -C root -cf layer.tar bin
echo '{"os": "linux", "config": {"Env": ["PATH=/bin"]},
       "rootfs": {"diff_ids": ["sha256:'$(sha256sum layer.tar | cut -c -64)'"]}}' > config.json
echo '[{"Config": "config.json", "Layers": ["layer.tar"]}]' > manifest.json
tar -cf ../tools.tar config.json layer.tar manifest.json"""


@pytest.fixture(scope="module", params=["root", "rootless"])
def cluster(request, programs):
    with Cluster(programs, rootless=request.param == "rootless", space=SPACE_MIB) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def store(cluster):
    return Store(cluster.add_machine("s3"))


@pytest.fixture
def ann(ann, store):
    keys = f"aws_access_key_id = {KEY}\naws_secret_access_key = {SECRET}\n"
    ann.write({"../.aws/config": f"[profile lab]\nendpoint_url = {store.endpoint}\n"})
    ann.write({"../.aws/credentials": f"[lab]\n{keys}"})
    ann.ok("zg store add s3://lab --profile lab")
    return ann


def test_a_sheet_of_pairs_runs_in_an_image_and_each_is_counted_once(ann, store, cluster):
    samples = [f"s{number}" for number in range(200)]
    store.write({f"{end}/{name}.fq": f"{end} {name}\n" for name in samples for end in ["r1", "r2"]})
    ann.ok(MAKE_IMAGE)
    script = "(echo sum; cat {r1} {r2} | md5sum) > sum.csv; " + RANDOM
    image = "" if cluster.rootless else "--image ../tools.tar"
    line = (
        f"zg run --cache --each-row ../sheet.csv --input {{r1}} --input {{r2}} {image} "
        f"--get s3://lab/sums --shell '{script}'"
    )

    printed = set()
    for chosen in [samples[100:], samples[50:], samples[::-1]]:
        rows = [f"{name},s3://lab/r1/{name}.fq,s3://lab/r2/{name}.fq\n" for name in chosen]
        ann.write({"../sheet.csv": "sample,r1,r2\n" + "".join(rows)})
        before = store.times("sums")
        printed |= set(ann.ok(line).split())
        assert len(printed) == len(chosen), "a row ran twice"

        before.pop("_zg_manifest", None)
        assert before.items() <= store.times("sums").items(), "an equal object was written again"

    objects = store.read("sums")
    manifest = [json.loads(line) for line in objects.pop("_zg_manifest").splitlines()]
    assert {it["path"]: it["size"] for it in manifest} == {k: len(v) for k, v in objects.items()}

    found = store.query("select sample, sum from read_csv('**/*.csv', hive_partitioning=true)")
    sums = {name: hashlib.md5(f"r1 {name}\nr2 {name}\n".encode()).hexdigest() for name in samples}
    expected = [f"{name},{sums[name]}  -" for name in samples]
    assert sorted(found.splitlines()) == sorted(expected)


def test_the_inputs_of_a_row_may_be_parts_of_one_prefix(ann, store):
    store.write({"p/s/R1.fq": "1\n", "p/s/R2.fq": "2\n", "p/s/R1.fq.fai": "i\n"})
    each = "--each-file 's3://lab/p/*/R1.fq'"
    halves = "--input 's3://lab/p/{s}/*1.fq:in' --input 's3://lab/p/{s}/*2.fq:in'"

    for options, expected in [
        (f"{each} --input s3://lab/p -- cat {{file}} p/s/R2.fq", "1\n2\n"),
        (f"{each} --input '{{file}}*' -- cat {{file}} {{file}}.fai", "1\ni\n"),
        (f"{each} --input {{file.dir}} -- cat {{file}} {{file.dir}}/R2.fq", "1\n2\n"),
        (f"--param s=s {halves} --shell 'cat in/*'", "1\n2\n"),
    ]:
        ann.ok(f"zg run {options}", expected)


def test_a_growing_set_leaves_one_result_for_each_object(ann, store):
    line = (
        "zg run --cache --each-file 's3://lab/days/*.csv' --get s3://lab/out "
        "--shell 'cp {file} {file.stem}.res'"
    )
    store.write({"days/deep/a\tb": "", "days/Icon\r": "", "days/ä+b? c%20.csv": "odd"})
    for days in [range(11, 19), [19], [10]]:
        store.write({f"days/{day}.csv": str(day) for day in days})
        ann.ok(line)

    expected = {f"days/{day}.csv/{day}.res": str(day).encode() for day in range(10, 20)}
    expected["days/ä+b? c%2520.csv/ä+b? c%20.res"] = b"odd"
    objects = store.read("out")
    assert objects.pop("_zg_manifest") and objects == expected

    ann.notes(line.replace("*", "1[1-9]"), "not results of this job: days/10.csv/10.res")
    ann.fails("zg run --input s3://lab/days -- true", "cannot list")


def test_five_times_the_capacity_of_storage_streams_through(ann, store):
    count = 5 * SPACE_MIB // 8
    store.write({f"large/{number}": os.urandom(8 << 20) for number in range(count)})
    line = (
        "zg run --cache --name large --each-file 's3://lab/large/*' --get s3://lab/copies "
        "--shell 'cp {file} copy; echo copied {file}'"
    )
    ann.timeout = 1200
    ann.ok(line)

    copies = store.read("copies/large")
    assert copies == {f"{name}/copy": content for name, content in store.read("large").items()}
    assert len(ann.ok("zg logs large").splitlines()) == count

    ann.fails("zg get large out", "written to s3://lab/copies")
    ann.fails("zg run --input job:large:all -- true", "written to s3://lab/copies")
    ann.ok("zg get large s3://lab/copies")
    ann.fails("zg get large s3://lab/elsewhere", "No such file")
    ann.fails("zg run --input job:large.merged:all -- true", "cannot merge")
    ann.ok(line.replace("*", "?"))
    assert "had dropped" in ann.ok("zg explain large")


def test_results_go_to_a_url_from_a_get_and_from_a_graph(ann, store):
    ann.ok("zg run --param n=1-2 --shell 'mkdir d; echo {n} > d/a; ln -s d link'")
    ann.ok("zg get last 's3://lab/by/n{n}/'")
    assert sorted(store.read("by")) == [
        "_zg_manifest",
        *(f"n{n}/{name}/a" for n in [1, 2] for name in ["d", "link"]),
    ]
    ann.ok("zg run --input s3://lab/by -- ls by", "n1\nn2\n")
    ann.ok("zg run --input s3://lab/by/_zg_manifest -- grep -c path _zg_manifest", "4\n")
    ann.ok("zg run --get s3://lab/above --shell 'echo 1 > ../up'")
    assert store.read("above")[f".zg/root{ann.home}/up"] == b"1\n"

    ann.fails("zg run --param n=1-2 --param k=a,b --get 's3://lab/{n}' -- true", "both be in 1")
    ann.notes("zg run --get s3://lab/printed -- echo only", "no result files")

    ann.fails("zg run --param n=1-3 --get s3://lab/by/{n} --shell 'touch b; test {n} != 2'", "")
    assert "_zg_manifest" not in store.read("by")

    graph = """
        [[job]]
        name = "one"
        shell = "echo 1 > a"
        get = "s3://lab/graph/first"
        [[job]]
        name = "two"
        input = ["job:one/a"]
        shell = "cat a a > b"
        get = "here"
    """
    ann.write({"graph.toml": graph})
    ann.ok("zg submit --file graph.toml >&2; cat here/b", "1\n1\n")
    assert store.read("graph")["first/a"] == b"1\n"

    ann.ok("zg submit --file graph.toml --get s3://lab/whole >&2")
    until("it is written", lambda: "two/_zg_manifest" in store.read("whole"))


def test_keys_reach_only_transfers_and_a_refusal_comes_before_the_work(ann, store, cluster):
    store.write({"in/a": "1\n", "sheet.csv": "x\ns3://lab/in\n"})
    line = "zg run --each-row s3://lab/sheet.csv --input {x} --stdin s3://lab/in/a"
    printed = ann.ok(f"{line} --shell 'cat - {{x}}/a; env; cat /proc/*/environ; true'")
    assert printed.startswith("1\n1\n") and SECRET not in printed
    assert SECRET not in ann.ok("zg --json job info last; zg secret list; zg store list")

    ann.ok("zg store remove s3://lab")
    ann.fails("AWS_PROFILE=lab zg run --input s3://lab/in -- true", "zg store add s3://lab")

    last = ann.json("job info last", "job")["number"]
    wrong = f"AWS_ENDPOINT_URL={store.endpoint} AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b"
    ann.ok(f"{wrong} zg store add s3://lab")
    for option in ["--input", "--each-file", "--get"]:
        ann.fails(f"zg run {option} s3://lab/in -- true", "denied", "zg store add s3://lab")
    assert ann.json("job info last", "job")["number"] == last


def test_a_job_that_waits_for_resources_reports_it(ann, store):
    """This leaves little disk space, so it comes last."""
    ann.ok("zg job remove $(zg -q list --all | paste -sd,)")
    script = "head -c 8M /dev/urandom > random"
    number = ann.ok(f"zg -q submit --array 1-{SPACE_MIB // 3} --shell '{script}'").strip()
    until("it waits", lambda: "until it has disk space" in ann.ok(f"zg explain {number}"))
    ann.fails("zg doctor >&2", f"the largest jobs are: job {number} of ann")

    ann.ok(f"zg cancel {number}; zg wait {number}; zg job remove {number}")
    probe = "head -c 20M /dev/urandom > ../probe; zg file put ../probe"
    until("there is room", lambda: ann.run(probe).code == 0, 120)
