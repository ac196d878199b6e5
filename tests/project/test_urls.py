"""URLs on a web server, which counts what it sends, and in an imitation of S3.

`test_buckets.py` and `../deploy/test_stores.py` try real servers of S3 and HDFS.
"""

import hashlib
import http.server
import json
import os
import re
import threading
from collections import Counter
from urllib.parse import parse_qs, urlsplit

import pytest

from lab import until
from lab.store import KEY, SECRET

pytestmark = pytest.mark.kinds("rootless", slow=["root"])


class Origin(http.server.ThreadingHTTPServer):
    def __init__(self, address):
        super().__init__((address, 0), Handler)
        self.url = f"http://{address}:{self.server_port}"
        self.files = {}
        self.downloads = Counter()
        self.has_etags = True
        # Called with the handler of each download, before the response. If it returns True, it has
        # responded.
        self.interfere = lambda handler: False
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, *_):
        """A listing closes its connection after the headers."""


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        origin = self.server
        # Only a listing has no condition, if there are ETags.
        if self.headers["If-Match"] or not origin.has_etags:
            origin.downloads[self.path] += 1
            if origin.interfere(self):
                return
        if self.path not in origin.files:
            return self.send_error(404)
        self.answer(origin.files[self.path])

    def answer(self, content, length=None):
        """Ignores If-Match, as many servers do."""
        self.send_response(200)
        self.send_header("Content-Length", str(len(content)))
        if self.server.has_etags:
            self.send_header("ETag", f'"{hashlib.md5(content).hexdigest()}"')
        self.end_headers()
        self.wfile.write(content[:length])

    def log_message(self, *_):
        pass


@pytest.fixture
def origin(cluster):
    with cluster.server.network():
        origin = Origin(cluster.server.address)
    with origin:
        yield origin
        origin.shutdown()


def test_a_file_on_the_web_is_downloaded_once_for_each_version(ann, origin):
    path = "/a/big.bin?signature=x%2Fy&until=10:00"
    line = f"zg run --array 1-20 --input '{origin.url}{path}' -- md5sum big.bin"
    for downloads, content in [(1, os.urandom(3 << 20)), (1, None), (2, b"other"), (3, b"")]:
        origin.files[path] = origin.files[path] if content is None else content
        ann.ok(line, f"{hashlib.md5(origin.files[path]).hexdigest()}  big.bin\n" * 20)
        assert origin.downloads[path] == downloads, origin.downloads

    ann.ok(line.replace("run", "run --cache=refresh"))
    assert origin.downloads[path] == 4, origin.downloads

    origin.has_etags = False
    for content in ["one", "two"]:
        origin.files["/plain"] = content.encode()
        ann.ok(f"zg run --cache --input {origin.url}/plain:in/x -- cat in/x", content)


@pytest.mark.kinds("rootless", ci=["root"])
def test_a_chunk_fetches_its_own_object_which_is_no_result(ann, origin):
    origin.files["/t.csv"] = b"1,2\n"
    line = (
        f"zg run --cache --no-input --each-file {origin.url}/t.csv --get got --force "
        f"--shell 'tr , + < {{file}} > {{file.stem}}.sum'"
    )
    for downloads, content in [(1, b"1,2\n"), (1, b"1,2\n"), (2, b"3,4\n")]:
        origin.files["/t.csv"] = content
        ann.ok(
            f"{line} && find got -type f -printf '%f ' -exec cat {{}} +",
            "t.sum " + content.decode().replace(",", "+"),
        )
        assert origin.downloads["/t.csv"] == downloads, origin.downloads


@pytest.mark.ci
def test_a_transfer_waits_out_an_outage_and_refuses_a_changed_object(ann, origin):
    origin.files["/f"] = b"whole content"
    troubles = [
        lambda it: it.send_error(503),
        lambda it: it.answer(b"whole content", 5),
        lambda it: None,
    ]
    origin.interfere = lambda handler: bool(troubles) and not troubles.pop()(handler)
    ann.ok(f"zg run --input {origin.url}/f -- cat f", "whole content")

    def change(handler):
        origin.files["/f"] = os.urandom(13)

    def change_meanwhile(handler):
        content = origin.files["/f"]
        change(handler)
        handler.answer(content)
        return True

    for origin.interfere in [change, change_meanwhile]:
        for option in ["--input", "--each-file"]:
            change(None)
            ann.fails(f"zg run {option} {origin.url}/f -- cat f", "has changed since it was listed")
    ann.fails(f"zg run --input {origin.url}/none -- true", "/none does not exist")

    origin.shutdown()
    origin.server_close()
    code, _, error = ann.run(f"ZG_TRANSFER_TIMEOUT=1 zg run --input {origin.url}/f -- true")
    assert code and "cannot reach" in error and "does not exist" not in error, error


@pytest.mark.slow
@pytest.mark.own_cluster
def test_the_urls_of_a_row_are_files_which_each_worker_fetches_once(ann, origin, cluster):
    for name in ["one/a", "two/a", "one/b", "two/b"]:
        origin.files[f"/{name}"] = f"{name}\n".encode()
    rows = f"s,x,y\na,{origin.url}/one/a,{origin.url}/two/a\nb,local,{origin.url}/two/b\n"
    origin.files["/sheet.csv"] = rows.encode()
    ann.write({"local": "local\n"})
    sheet = f"zg run -k --each-row {origin.url}/sheet.csv"

    line = f"{sheet} --param k=1-6 --input {{x}} --input {{y}} -- cat {{x}} {{y}}"
    ann.ok(line, "one/a\ntwo/a\n" * 6 + "local\ntwo/b\n" * 6)
    assert 1 <= origin.downloads["/two/a"] <= len(cluster.workers)

    ann.fails(f"zg run --param 'n=a#b' --input {origin.url}/{{n}} -- true", "%23")

    resumed = f"zg run --input {origin.url}/one/b --param n=1 --shell 'cat b'"
    ann.ok(resumed)
    assert "changed" not in ann.succeeds(f"{resumed} --resume").error
    origin.files["/one/b"] = b"new"
    ann.fails(f"{resumed} --resume", "changed since", f"{origin.url}/one/b")
    origin.files["/one/b"] = b"one/b\n"

    dry = f"zg run --dry-run --param x={origin.url}/one/a --input {{x}} -- cat {{x}}"
    ann.ok(dry, "cat one/a\n")

    for options, expected in [
        (f"--input '{origin.url}/one/{{s}}' -- cat {{s}}", "one/a\none/b\n"),
        (f"--input '{origin.url}/one/{{s}}:in/f' -- cat in/f", "one/a\none/b\n"),
        ("--input {y}:f --no-input --shell 'echo {y}; cat $ZG_PARAM_y'", "f\ntwo/a\nf\ntwo/b\n"),
        ("--stdin {y} -- cat", "two/a\ntwo/b\n"),
    ]:
        ann.ok(f"{sheet} {options}", expected)

    # Only a worker without root serves a Unix user that its machine lacks.
    if cluster.rootless:
        cluster.operator.ok(f"zg user set-unix-user ann ann:{ann.user_id}")
        ann.ok(f"{sheet} --input {{y}} --cwd /tmp -- cat {{y}}", "two/a\ntwo/b\n")

    both = f"--input '{origin.url}/one/{{s}}' --input '{origin.url}/two/{{s}}'"
    ann.fails(f"{sheet} {both} -- true", "would both be at a")
    ann.fails(f"{sheet} --input '{origin.url}/none/{{s}}' -- true", "/none/a does not exist")


@pytest.mark.ci
def test_no_input_of_a_chunk_hides_another(ann, origin):
    origin.files |= {"/in/x": b"remote\n", "/other/x": b"other\n"}
    url = f"{origin.url}/in/x"
    ann.write({"in/x": "local\n", "mine": "mine\n", "sheet.csv": f"old,new\nin/x,{url}\n"})
    sheet = "--each-row sheet.csv"
    row = f"--param a=in --input '{origin.url}/{{a}}/x'"

    for options in [
        f"--each-file new={url} --each-file 'old=in/*' -- cat {{old}} {{new}}",
        f"{sheet} --input {{old}} --input {{new}} --no-input -- cat {{old}} {{new}}",
        f"{sheet} --input {{new}} --shell 'cat $ZG_PARAM_old {{new}}'",
        f"--each-file {url} --shell 'cat ./in/{{file.name}} {{file}}'",
        f"--each-file {url} --input in -- true",
        f"--each-file {url} --input {origin.url}/other/x:in -- true",
        f"{row} --input {origin.url}/other/x -- cat x",
        f"{row} --input mine:x -- cat x",
        f"{sheet} --input {{old}}:x --input mine:x -- cat x",
        f"{sheet} --input {{old}}:mine --input mine -- cat mine",
    ]:
        ann.fails(f"zg run {options}", "would both be at", "another path")

    for options, expected in [
        (f"--each-file {url} -- cat {{file}}", "remote\n"),
        (f"{sheet} --input {{new}}:new -- cat {{old}} {{new}}", "local\nremote\n"),
        (f"--each-file {url} --input {{file}}:new -- cat in/x {{file}}", "local\nremote\n"),
        (f"--each-file {url} --input {{file}}:in/y --input in -- cat in/y", "remote\n"),
    ]:
        ann.ok(f"zg run {options}", expected)


@pytest.mark.ci
def test_an_input_that_begins_with_a_cell_is_where_the_command_expects_it(ann, origin):
    origin.files |= {"/p/R1": b"1\n", "/p/R1.index": b"index\n", "/p/R2": b"2\n"}
    ann.write({"p/R2": "old\n"})
    each = f"--each-file {origin.url}/p/R1"

    for options, expected in [
        (f"{each} --input {{file.dir}}/R2 -- cat {{file}} {{file.dir}}/R2", "1\n2\n"),
        (f"{each} --input {{file}}.index -- cat {{file}}.index", "index\n"),
        (f"--param d={origin.url}/p --input {{d}}/R2 --no-input -- cat {{d}}/R2", "2\n"),
    ]:
        ann.ok(f"zg run {options}", expected)


def test_inputs_may_overlap_where_they_are_the_same(ann, origin):
    origin.files["/x"] = b"x\n"
    ann.write({"data/a.csv": "a\n", "data/meta": "m\n"})

    line = "zg run --no-input --each-file 'data/*.csv' --input data -- cat {file} data/meta"
    ann.ok(line, "a\nm\n")
    ann.ok(f"zg run --each-file {origin.url}/x --input {origin.url}/x -- cat {{file}}", "x\n")


class Redirector(Handler):
    """Sends `/latest` on to `server.latest`. A file has the end of its URL, and `server.etag`."""

    def do_GET(self):
        is_redirect = self.path == "/latest"
        content = b"" if is_redirect else self.path[-1:].encode()

        self.send_response(302 if is_redirect else 200)
        self.send_header("Location", self.server.latest)
        self.send_header("ETag", self.server.etag)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)


@pytest.mark.slow
def test_the_target_of_a_redirect_is_part_of_the_version(ann, origin):
    origin.RequestHandlerClass = Redirector
    line = f"zg run --input {origin.url}/latest -- cat latest"

    origin.etag = '"0-1"'
    for origin.latest in ["v1", "/v2", f"{origin.url}/get?v=3", "get?v=4"]:
        ann.ok(line, origin.latest[-1])

    # Such an ETag stands for the content, so only the first is downloaded.
    origin.etag = f'"{hashlib.md5(b"a").hexdigest()}"'
    for origin.latest in ["file?signature=a", "file?signature=b"]:
        ann.ok(line, "a")

    origin.latest = "latest"
    ann.fails(line, "too many redirects")


@pytest.mark.ci
def test_a_download_resumes_at_its_last_byte_and_may_come_in_chunks(ann, origin):
    content = origin.files["/f"] = os.urandom(1 << 20)
    starts = []

    def send_a_part(handler):
        start = int((handler.headers["Range"] or "bytes=0-")[6:-1])
        starts.append(start)
        handler.send_response(206)
        handler.send_header("Content-Range", f"bytes {start}-{len(content) - 1}/{len(content)}")
        handler.send_header("Content-Length", str(len(content) - start))
        handler.send_header("ETag", f'"{hashlib.md5(content).hexdigest()}"')
        handler.end_headers()
        handler.wfile.write(content[start:][:100_000])
        return True

    origin.interfere = send_a_part
    expected = f"{hashlib.md5(content).hexdigest()}  f\n"
    line = f"zg run --cache --each-file {origin.url}/f -- md5sum f"
    assert ann.run(line)[:2] == (0, expected)
    assert starts == sorted(set(starts)) and len(starts) == 11, starts
    assert "cannot reach" not in ann.succeeds(line).error

    def send_chunks(handler):
        handler.protocol_version = "HTTP/1.1"
        handler.send_response(200)
        handler.send_header("Transfer-Encoding", "chunked")
        handler.end_headers()
        handler.wfile.write(b"%x\r\n%s\r\n0\r\n\r\n" % (len(content), content))
        return True

    origin.has_etags = False
    origin.interfere = send_chunks
    for option in ["--input", "--each-file"]:
        ann.ok(f"zg run {option} {origin.url}/f -- md5sum f", expected)


def test_a_job_whose_object_was_overwritten_can_be_resumed(ann, origin):
    origin.files |= {"/a": b"a\n", "/b": b"old\n"}
    options = f"--param x=a,b --input '{origin.url}/{{x}}' -- cat {{x}}"
    ann.ok(f"zg submit --hold {options}")
    origin.files["/b"] = b"new\n"
    ann.fails("zg job release last; zg wait last", "has changed since it was listed")

    origin.files["/a"] = b"too\n"
    assert ann.notes(f"zg run -k --resume {options}", "/a has changed") == "too\nnew\n"


@pytest.mark.ci
def test_a_url_is_never_taken_for_a_local_path(ann):
    ann.write({"s3:/b/k": "local\n"})
    before = ann.files()
    ann.ok("zg run --no-input -- touch o")

    for line in [
        "run --output s3://b/o -- true",
        "run --stdout s3://b/o -- true",
    ]:
        ann.fails(f"zg {line}", "URL", "--get")
    for line in [
        "file put s3://b/k",
        "run --software s3://b -- true",
        "run --cwd s3://b -- true",
        "submit --file s3://b/k",
    ]:
        ann.fails(f"zg {line}", "URL")

    ann.fails(
        "zg run --input https://ann:sesame@b/k -- true", "cannot contain a user or a password"
    )
    ann.fails("zg run --input gs://b/k -- true", "must begin with s3://")
    ann.fails("zg run --get https://b/k -- true", "must begin with s3://")
    ann.fails("AWS_ENDPOINT_URL=http://ours zg run --input s3://b/k -- true", "zg store add s3://b")
    assert ann.files() == before


class Bucket(http.server.ThreadingHTTPServer):
    """The bucket `lab`, for small objects whose keys need no escaping."""

    def __init__(self, address):
        super().__init__((address, 0), BucketHandler)
        self.url = f"http://{address}:{self.server_port}"
        self.objects = {}
        # The verb and the key of each write and deletion, in order.
        self.changes = []
        threading.Thread(target=self.serve_forever, daemon=True).start()


class BucketHandler(http.server.BaseHTTPRequestHandler):
    def parse_request(self):
        """Refuses a request without the id of the key. The signature is not checked."""
        if not super().parse_request():
            return False

        self.key = self.path.removeprefix("/lab/")
        self.body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        is_allowed = f"Credential={KEY}/" in self.headers.get("Authorization", "")
        if not is_allowed:
            self.send_error(403)
        return is_allowed

    def do_GET(self):
        query = parse_qs(urlsplit(self.path).query, keep_blank_values=True)
        if "list-type" in query:
            self.answer(self.listing(query["prefix"][0]))
        elif (content := self.server.objects.get(self.key)) is not None:
            self.answer(content)
        else:
            self.send_error(404)

    do_HEAD = do_GET

    def do_PUT(self):
        self.server.changes.append(("put", self.key))
        self.server.objects[self.key] = self.body
        self.answer(b"")

    def do_POST(self):
        """Deletes an object."""
        (key,) = re.findall("<Key>(.*?)</Key>", self.body.decode())
        self.server.changes.append(("delete", key))
        self.server.objects.pop(key, None)
        self.answer(f"<DeleteResult><Deleted><Key>{key}</Key></Deleted></DeleteResult>".encode())

    def listing(self, prefix):
        page = "<IsTruncated>false</IsTruncated>"
        for key, content in sorted(self.server.objects.copy().items()):
            if key.startswith(prefix):
                facts = f"<Size>{len(content)}</Size><ETag>{etag_of(content)}</ETag>"
                page += f"<Contents><Key>{key}</Key>{facts}</Contents>"
        return f"<ListBucketResult>{page}</ListBucketResult>".encode()

    def answer(self, content):
        self.send_response(200)
        self.send_header("Content-Length", str(len(content)))
        self.send_header("ETag", etag_of(content))
        self.send_header("Last-Modified", self.date_time_string(1_000_000_000))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(content)

    def log_message(self, *_):
        pass


def etag_of(content):
    return f'"{hashlib.md5(content).hexdigest()}"'


@pytest.fixture
def bucket(cluster, ann):
    with cluster.server.network():
        bucket = Bucket(cluster.server.address)
    with bucket:
        keys = f"AWS_ACCESS_KEY_ID={KEY} AWS_SECRET_ACCESS_KEY={SECRET}"
        ann.ok(f"AWS_ENDPOINT_URL={bucket.url} {keys} zg store add s3://lab")
        yield bucket
        bucket.shutdown()
    ann.ok("zg store remove s3://lab")


@pytest.mark.ci
def test_the_manifest_marks_a_complete_prefix_and_a_failed_attempt_writes_nothing(ann, bucket):
    manifest = "by/_zg_manifest"
    bucket.objects[manifest] = b"of an earlier job\n"
    run = "zg run --param n=1-2 --get s3://lab/by/{n}"

    ann.ok(f"{run} --retries 1 --shell 'echo {{n}} > attempt$ZG_ATTEMPT; test $ZG_ATTEMPT = 2'")

    changes = [(verb, key) for verb, key in bucket.changes if "_zg_probe" not in key]
    assert (changes[0], changes[-1]) == (("delete", manifest), ("put", manifest)), changes
    written = [key for verb, key in changes[:-1] if verb == "put"]
    assert sorted(written) == ["by/1/attempt2", "by/2/attempt2"]
    listed = [json.loads(line)["path"] for line in bucket.objects[manifest].splitlines()]
    assert sorted(listed) == ["1/attempt2", "2/attempt2"]

    ann.fails(f"{run} --shell 'echo {{n}} > new; test {{n}} = 1'")

    assert "by/2/new" not in bucket.objects
    # The transfer of the finished chunk may still be under way.
    until("the finished chunk is written", lambda: "by/1/new" in bucket.objects)
    assert manifest not in bucket.objects


@pytest.mark.ci
@pytest.mark.kinds("rootless", "root")
def test_the_keys_of_a_store_reach_no_program_and_no_listing(ann, bucket):
    bucket.objects |= {"in/a": b"1\n", "sheet.csv": b"x\ns3://lab/in\n"}
    line = "zg run --each-row s3://lab/sheet.csv --input {x} --stdin s3://lab/in/a"

    printed = ann.ok(f"{line} --shell 'cat - {{x}}/a; env; cat /proc/*/environ; true'")

    assert printed.startswith("1\n1\n") and SECRET not in printed
    assert SECRET not in ann.ok("zg --json job info last; zg secret list; zg store list")
