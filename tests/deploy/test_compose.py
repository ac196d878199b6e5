"""Starts the three directories of actors/ with the released image, and runs sample_submit.sh."""

import shutil

import pytest

from lab import REPOSITORY, until

pytestmark = pytest.mark.packages

DIRECTORIES = ["dispatchers", "workers", "storage"]
# Docker 20 asks for all capabilities for a privileged container, and fails on machines whose root
# lacks this one.
RUNC = """#!/bin/sh
[ ! -e config.json ] || sed -i 's/"CAP_SYS_RESOURCE",//g' config.json
exec /usr/sbin/runc "$@"
"""


def test_the_compose_files_run_the_sample(site):
    (site.directory / "srv").mkdir()
    site.root.ok(f"mount --bind {site.directory}/srv /srv; mount --make-rshared /")
    root = site.shell("host")
    (root.home / "runc").write_text(RUNC)
    (root.home / "runc").chmod(0o755)
    root.variables["PATH"] = f"{root.home}:{site.path}"

    docker = root.start("docker", "dockerd --iptables=false --bridge=none --data-root $PWD/docker")
    until("Docker runs", lambda: root.run("docker info").code == 0)
    root.ok(f"docker load --input {site.package('*-image.tar')}")

    shutil.copytree(REPOSITORY / "actors", root.home / "actors")
    # There is no registry here, so the gateway takes the image from this machine, as its comment
    # offers.
    change = 'CMD ["/busybox", "echo", "hello"]'
    root.ok(f"tar -C /bin -c busybox | docker import --change '{change}' - hello-world")
    root.ok("sed -i 's/# volumes:/volumes:/' actors/dispatchers/docker-compose.yml")

    try:
        for directory in DIRECTORIES:
            root.ok(f"cd actors/{directory} && docker-compose up -d")
        zg = "cd actors/dispatchers && docker-compose exec -T gateway zg"
        until("all nodes are up", lambda: root.run(f"{zg} node list").output.count(" up ") == 6)
        token = root.ok(f"{zg} token new write").strip()
        print(
            root.ok(
                f"ZG_URL=http://127.0.0.1:7700 ZG_TOKEN={token} "
                f"{REPOSITORY}/actors/sample_submit.sh hello-world"
            )[:200]
        )
    finally:
        for directory in DIRECTORIES:
            root.run(
                f"cd actors/{directory} && docker-compose logs >{site.logs}/{directory}.log; "
                "docker-compose down -v"
            )
        docker.terminate()
        docker.wait(timeout=60)
