"""URLs against real servers: SeaweedFS for S3, and HDFS.

Their own clients write and read the objects.
"""

import hashlib
import json
import os
import shlex
import sys
import time

import pytest

from lab import DevCluster, until
from site_of_test import run

pytestmark = pytest.mark.packages

S3 = "http://127.0.0.1:8333"
KEY, SECRET = "ann", "the-secret-of-ann"
HDFS = "hdfs://127.0.0.1:19000"
OBJECTS = 60
# Enough objects that their import takes a few seconds.
SMALL_OBJECTS = 600
# This release of pyspark is the last whose jars have the servers of HDFS.
SPARK = "pyspark-2.4.8"
OPENED = ["java.base/java.lang", "java.base/java.net", "java.security.jgss/sun.security.krb5"]


def prepare(site):
    site.conda("stores", "seaweedfs", "rclone", "openjdk=17")
    if not (site.cache / SPARK).exists():
        (site.directory / "constraints").write_text("pypandoc<1.8\n")
        run(sys.executable, "-m", "venv", site.directory / "venv")
        variables = {**os.environ, "PIP_CONSTRAINT": str(site.directory / "constraints")}
        run(
            site.directory / "venv/bin/pip",
            "download",
            "--no-deps",
            SPARK.replace("-", "=="),
            cwd=site.directory,
            env=variables,
        )
        run(
            "tar",
            "xzf",
            site.directory / f"{SPARK}.tar.gz",
            "--wildcards",
            "*/deps/jars/*",
            cwd=site.cache,
        )


class SeaweedFS:
    url = "s3://bucket"

    def __init__(self, site):
        remote = {
            "TYPE": "s3",
            "PROVIDER": "SeaweedFS",
            "ENDPOINT": S3,
            "ACCESS_KEY_ID": KEY,
            "SECRET_ACCESS_KEY": SECRET,
        }
        variables = {f"RCLONE_CONFIG_S3_{name}": value for name, value in remote.items()}
        self.shell = site.shell("s3", **variables, PATH=f"{site.cache}/stores/bin:/usr/bin:/bin")
        identity = {
            "name": "ann",
            "credentials": [{"accessKey": KEY, "secretKey": SECRET}],
            "actions": ["Admin", "Read", "Write", "List"],
        }
        (self.shell.home / "users.json").write_text(json.dumps({"identities": [identity]}))
        self.start()

    def start(self):
        self.servers = [
            self.shell.start(
                "weed",
                "weed server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -volume.max=100 "
                "-master.volumeSizeLimitMB=100 -s3 -s3.config=users.json",
            )
        ]
        probe = (
            "rclone -q --retries 1 --low-level-retries 1 mkdir s3:bucket && "
            "echo x | rclone -q rcat s3:bucket/probe"
        )
        until("S3 answers", lambda: self.shell.run(probe).code == 0)

    def upload(self, directory, prefix):
        self.shell.ok(f"rclone -q copy --checksum {directory} s3:bucket/{prefix}")

    def download(self, prefix, directory):
        self.shell.ok(f"rclone -q copy s3:bucket/{prefix} {directory}")


class Hdfs:
    url = HDFS

    def __init__(self, site):
        self.shell = site.shell(
            "hdfs", PATH=f"{site.cache}/stores/bin:/usr/bin:/bin", LANG="C.UTF-8"
        )
        home = self.shell.home
        for server in ["hdfs", "datanode"]:
            (home / f"conf/webapps/{server}/WEB-INF").mkdir(parents=True)
            (home / f"conf/webapps/{server}/WEB-INF/web.xml").write_text(
                '<web-app version="2.4" xmlns="http://java.sun.com/xml/ns/j2ee"/>'
            )

        settings = {
            "fs.defaultFS": HDFS,
            "hadoop.tmp.dir": home / "data",
            "dfs.replication": 1,
            "dfs.webhdfs.enabled": "false",
            "dfs.permissions.enabled": "false",
            "dfs.namenode.safemode.extension": 0,
            "dfs.heartbeat.interval": 1,
        }
        properties = "".join(
            f"<property><name>{name}</name><value>{value}</value></property>"
            for name, value in settings.items()
        )
        for name in ["core-site.xml", "hdfs-site.xml"]:
            (home / "conf" / name).write_text(f"<configuration>{properties}</configuration>")

        opens = " ".join(f"--add-opens {package}=ALL-UNNAMED" for package in OPENED)
        self.java = (
            f"java -Xmx256m {opens} -cp '{home}/conf:{site.cache}/{SPARK}/deps/jars/*' "
            "org.apache.hadoop"
        )
        self.shell.ok(f"{self.java}.hdfs.server.namenode.NameNode -format -nonInteractive")
        self.start()

    def start(self):
        self.servers = [
            self.shell.start(name, f"{self.java}.hdfs.server.{name}")
            for name in ["namenode.NameNode", "datanode.DataNode"]
        ]
        until(
            "HDFS answers",
            lambda: (
                self.shell.run(f"{self.java}.fs.FsShell -put -f conf/core-site.xml /probe").code
                == 0
            ),
        )

    def upload(self, directory, prefix):
        self.shell.ok(
            f"{self.java}.fs.FsShell -mkdir -p /{prefix}; "
            f"{self.java}.fs.FsShell -put -f {directory}/* /{prefix}"
        )

    def download(self, prefix, directory):
        self.shell.ok(f"{self.java}.fs.FsShell -get /{prefix} {directory}")


@pytest.mark.parametrize("store_class", [SeaweedFS, Hdfs])
def test_a_store_holds_inputs_and_results(site, store_class):
    prepare(site)
    site.replace_file("/etc/hosts", f"127.0.0.1 localhost {site.name}\n")
    dev = DevCluster(site, "--workers 3 --cpus 2 --no-borrow")
    ann = site.shell("ann", ZG_CLUSTER=str(dev.directory), AWS_ENDPOINT_URL=S3)
    until("the cluster is ready", lambda: len(ann.nodes("worker")) == 3)
    ann.ok(f"AWS_ACCESS_KEY_ID={KEY} AWS_SECRET_ACCESS_KEY={SECRET} zg store add s3://bucket")

    local = site.directory / "local"
    (local / "raw/deep/er").mkdir(parents=True)
    for number in range(OBJECTS):
        (local / f"raw/{number}.csv").write_bytes(os.urandom(200_000))
    for name, size in [("deep/er/large.bin", 30 << 20), ("deep/empty", 0), ("deep/ä+b=c.txt", 9)]:
        (local / "raw" / name).write_bytes(os.urandom(size))
    store = store_class(site)
    store.upload(local / "raw", "raw")

    imports(ann, store, local)
    objects_of_chunks(ann, store, local)
    puts(ann, store, local)
    outages(ann, store, local)
    refusals(ann, store, local)

    assert SECRET not in ann.ok(
        "zg job list --all; zg --json job info last; zg secret list; zg events"
    )
    ann.fails(f"grep -rqs {SECRET} $ZG_CLUSTER --devices=skip")


def stop(store):
    for server in store.servers:
        server.kill()
        server.wait()


SUMS = "find raw/ -type f -exec md5sum {} + | sort"


def newest_import(ann):
    return max(
        (job for job in ann.json("job list --all", "jobs") if job["name"].startswith("import")),
        key=lambda job: job["number"],
    )


def imports(ann, store, local):
    def expect_fetched(count):
        assert ann.ok(f"zg run --input {store.url}/raw --shell '{SUMS}'") == ann.ok(
            f"cd {local}; {SUMS}"
        )
        job = newest_import(ann)
        assert job["chunks"]["finished"] - job["reused"] == count, job

    expect_fetched(OBJECTS + 3)
    expect_fetched(0)
    (local / "new").mkdir()
    ann.ok(f"cd {local}; head -c 200000 /dev/urandom | tee raw/7.csv > new/7.csv")
    store.upload(local / "new", "raw")
    expect_fetched(1)
    ann.ok(f"zg run --input {store.url}/raw/7.csv:x -- cat x | cmp - {local}/raw/7.csv")


def objects_of_chunks(ann, store, local):
    def stored():
        return sum(file["length"] for file in ann.json("file ls --all", "files"))

    before = stored()
    printed = ann.ok(f"zg run --each-file '{store.url}/raw/*.csv' -- md5sum {{file}} | sort")
    assert printed == ann.ok(f"cd {local}; md5sum raw/*.csv | sort")
    assert stored() - before < 200_000, "the objects have entered the storage"


def expect_objects(ann, store, local, prefix):
    store.download(prefix, local / prefix)
    (local / prefix / "_zg_manifest").unlink()
    ann.ok(
        f"zg job get last {local}/got-{prefix} {'--merge' if prefix == 'merged' else ''}; "
        f"diff -r {local}/{prefix} {local}/got-{prefix}"
    )


def puts(ann, store, local):
    # Each first attempt fails, after it has written a file.
    script = (
        "mkdir d; echo $ZG_CHUNK > 'd/a b'; head -c $((ZG_CHUNK * 2))M /dev/urandom > r; "
        "[ $ZG_ATTEMPT = 2 ] || { touch lost; exit 1; }"
    )
    ann.ok(f"zg run --array 1-10 --retries 1 --get {store.url}/out --shell {shlex.quote(script)}")
    expect_objects(ann, store, local, "out")
    assert len(list((local / "out").rglob("*"))) == 10 * 4

    ann.ok(
        f"zg run --param n=1-5 --get {store.url}/merged --merge --shell 'echo {{n}} > {{n}}.txt'"
    )
    expect_objects(ann, store, local, "merged")

    if store.url == HDFS:
        # Interrupted writes have left three files. The second has the name of a result.
        run(
            "sh",
            "-c",
            "mkdir -p left/1; touch left/1/.r.tmp.1 left/1/.r.tmp.2 left/1/.r.tmp.3",
            cwd=local,
        )
        store.upload(local / "left", "swept")
        ann.ok(
            f"zg run --array 1-2 --get {store.url}/swept --shell 'echo a > r; echo b > .r.tmp.2'"
        )
        expect_objects(ann, store, local, "swept")


def outages(ann, store, local):
    """Stops the store, and kills a worker, while an import, a job with objects and a put are under
    way.
    """
    (local / "second").mkdir()
    for number in range(SMALL_OBJECTS):
        (local / f"second/{number}").write_text(f"{number}\n")
    store.upload(local / "second", "second")
    options = (
        f"--input {store.url}/second --each-file '{store.url}/raw/*.csv' --get {store.url}/copies"
    )
    client = ann.start(
        "client",
        f"zg run --hold {options} --shell 'sleep 1; "
        f"cat {{file}} second/* | md5sum > {{file.stem}}.sum'",
    )

    def disturb(find):
        until("it has begun", lambda: find()["chunks"]["finished"] > 10)
        stop(store)
        ann.ok(f"kill -KILL {ann.nodes('worker')[0]['pid']}")
        time.sleep(10)
        assert find()["state"] == "running", ann.log("client")
        store.start()

    until("the import is submitted", lambda: newest_import(ann)["name"].endswith("second"))
    disturb(lambda: newest_import(ann))
    ann.ok(f"zg job wait {newest_import(ann)['number']}; zg job release last")
    disturb(lambda: ann.json("job info last", "job"))
    assert client.wait(timeout=600) == 0, ann.log("client")

    expect_objects(ann, store, local, "copies")
    small = b"".join(path.read_bytes() for path in sorted((local / "second").iterdir()))
    sums = {path.stem: path.read_text().split()[0] for path in (local / "copies").rglob("*.sum")}
    assert sums == {
        path.stem: hashlib.md5(path.read_bytes() + small).hexdigest()
        for path in (local / "raw").glob("*.csv")
    }


def refusals(ann, store, local):
    ann.fails(f"zg run --input {store.url}/none -- true", "/none")
    stop(store)
    ann.fails(
        f"ZG_TRANSFER_TIMEOUT=2 zg run --input {store.url}/raw -- true",
        "cannot list",
    )
    ann.fails(
        f"ZG_TRANSFER_TIMEOUT=2 zg run --get {store.url}/late -- touch o",
        "cannot write to",
    )
