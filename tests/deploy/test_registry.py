"""An image from a real registry that asks for a password."""

import base64
import hashlib
import json
import urllib.request

import pytest

from lab import DevCluster, until
from site_of_test import run

pytestmark = pytest.mark.packages

HOST = "127.0.0.1:5000"
LOGIN = "ann:sesame"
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
    headers = {
        "Authorization": f"Basic {base64.b64encode(LOGIN.encode()).decode()}",
        "Content-Type": kind,
    }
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


def test_a_private_image_needs_its_owners_password(site):
    prepare(site)
    start_registry(site)
    with site.network():
        push_image(site.root)

    dev = DevCluster(site, "--workers 1")
    dev.configure("gateway1", f'registries = ["{HOST}"]')
    ann = dev.login("ann", site.shell("ann"))
    bob = dev.login("bob", site.shell("bob"))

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
