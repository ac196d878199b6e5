"""An image from a registry that asks for a password: a real one, and an imitation."""

import base64
import hashlib
import http.server
import json
import threading
import urllib.request

import pytest

from lab import DevCluster, Machine, Person, require_root, until
from site_of_test import run

HOST = "127.0.0.1:5000"
LOGIN = "ann:sesame"
AUTHORIZATION = f"Basic {base64.b64encode(LOGIN.encode()).decode()}"
HTPASSWD = "ann:$2y$05$abcdefghijklmnopqrstuuKcS.CYWVYVaLiiCKrrc0A5s3mGesJ9O\n"
OCI = "application/vnd.oci.image"


def prepare(site):
    run("apt-get", "download", "docker-registry", cwd=site.directory)
    run(
        "dpkg-deb",
        "--extract",
        next(site.directory.glob("docker-registry*.deb")),
        site.directory / "registry",
    )


def send(method, url, body=b"", kind="application/octet-stream"):
    headers = {"Authorization": AUTHORIZATION, "Content-Type": kind}
    return urllib.request.urlopen(urllib.request.Request(url, body, headers, method=method))


def push_blob(body, kind):
    digest = f"sha256:{hashlib.sha256(body).hexdigest()}"
    send(
        "PUT",
        send("POST", f"http://{HOST}/v2/private/blobs/uploads/").headers["Location"]
        + f"&digest={digest}",
        body,
    )
    return {"mediaType": f"{OCI}.{kind}", "digest": digest, "size": len(body)}


def start_registry(site):
    root = site.root
    (root.home / "htpasswd").write_text(HTPASSWD)
    settings = {
        "version": 0.1,
        "storage": {"filesystem": {"rootdirectory": str(root.home / "images")}},
        "http": {"addr": HOST},
        "auth": {"htpasswd": {"realm": "test", "path": str(root.home / "htpasswd")}},
    }
    (root.home / "registry.yml").write_text(json.dumps(settings))
    root.start("registry", f"{site.directory}/registry/usr/bin/docker-registry serve registry.yml")
    until("the registry listens", lambda: "listening on" in root.log("registry"))


def push_image(root):
    root.ok("tar -C /bin -cf layer.tar busybox")
    layer = push_blob((root.home / "layer.tar").read_bytes(), "layer.v1.tar")
    config = {
        "os": "linux",
        "architecture": "amd64",
        "config": {"Cmd": ["/busybox", "echo", "hello"]},
        "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]},
    }
    manifest = {
        "schemaVersion": 2,
        "mediaType": f"{OCI}.manifest.v1+json",
        "config": push_blob(json.dumps(config).encode(), "config.v1+json"),
        "layers": [layer],
    }
    send(
        "PUT",
        f"http://{HOST}/v2/private/manifests/latest",
        json.dumps(manifest).encode(),
        manifest["mediaType"],
    )


class Registry(http.server.ThreadingHTTPServer):
    """Returns what was pushed to it, to those who have the password."""

    def __init__(self):
        address, port = HOST.split(":")
        super().__init__((address, int(port)), Handler)
        # The media type and the content for each path.
        self.files = {"/v2/": ("application/json", b"{}")}
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if self.headers["Authorization"] != AUTHORIZATION:
            self.answer(401, {"WWW-Authenticate": 'Basic realm="test"'})
        elif self.path in self.server.files:
            kind, content = self.server.files[self.path]
            self.answer(200, {"Content-Type": kind}, content)
        else:
            self.send_error(404)

    def do_POST(self):
        self.answer(202, {"Location": f"http://{HOST}{self.path}?upload"})

    def do_PUT(self):
        content = self.rfile.read(int(self.headers["Content-Length"]))
        path = self.path.replace("uploads/?upload&digest=", "")
        self.server.files[path] = (self.headers["Content-Type"], content)
        self.answer(201, {})

    def answer(self, status, headers, content=b""):
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *_):
        pass


@pytest.mark.packages
def test_a_private_image_needs_its_owners_password(site):
    prepare(site)
    start_registry(site)

    expect_a_private_image(site)


@pytest.mark.ci
@pytest.mark.needs("/bin/busybox", "crun")
def test_an_image_that_needed_a_password_is_run_by_no_other_account(programs):
    require_root()
    with Machine("site", programs) as machine:
        with machine.network():
            registry = Registry()
        with registry:
            try:
                expect_a_private_image(machine, kind=Person, XDG_RUNTIME_DIR=str(machine.directory))
            finally:
                registry.shutdown()


def expect_a_private_image(machine, **shell_options):
    """Pushes an image to the machine's registry. It needs `zg dev` for its shared gateway."""
    with machine.network():
        push_image(machine.root)

    dev = DevCluster(machine, "--workers 1")
    dev.configure("gateway1", f'registries = ["{HOST}"]')
    ann = dev.login("ann", machine.shell("ann", **shell_options))
    bob = dev.login("bob", machine.shell("bob", **shell_options))

    def imported():
        return until(
            "the import has ended",
            lambda: (
                (task := ann.json("task info 1", "task"))["status"] in ["READY", "ERROR"] and task
            ),
        )

    ann.ok(f"zg task register {HOST}/private")
    assert f"zg secret set registry:{HOST}" in imported()["error"], imported()

    # Only the secret of the task's owner counts.
    bob.ok(f"echo {LOGIN} | zg secret set registry:{HOST}")
    for login, status in [(None, "ERROR"), ("ann:wrong", "ERROR"), (LOGIN, "READY")]:
        ann.ok(f"echo {login} | zg secret set registry:{HOST}" if login else "true")
        ann.ok("zg task refresh 1")
        assert imported()["status"] == status, imported()

    assert ann.ok("zg task run 1 >&2; zg job wait last >&2; zg job logs last") == "hello\n"
    bob.fails("zg task run 1", "needed a password")
    bob.fails(f"zg run --image {HOST}/private -- /busybox true")
    dev.operator.fails("grep -rqs --devices=skip sesame $ZG_CLUSTER")
