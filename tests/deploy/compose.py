"""Starts the three folders of actors/ with the released image, and runs sample_submit.sh."""

import shutil

from site_of_test import REPOSITORY, run, until

FOLDERS = ["dispatchers", "workers", "storage"]
# Docker 20 asks for all capabilities for a privileged container, and fails on machines whose root lacks this one.
RUNC = """#!/bin/sh
[ ! -e config.json ] || sed -i 's/"CAP_SYS_RESOURCE",//g' config.json
exec /usr/sbin/runc "$@"
"""


def check(site):
    (site.folder / "srv").mkdir()
    run("sh", "-ec", f"mount -t tmpfs zg /run; mount --bind {site.folder}/srv /srv; mount --make-rshared /")
    root = site.shell("host")
    (root.home / "runc").write_text(RUNC)
    (root.home / "runc").chmod(0o755)
    root.variables["PATH"] = f"{root.home}:{site.path}"
    docker = root.start("docker", "dockerd --iptables=false --bridge=none --data-root $PWD/docker")
    until("Docker runs", lambda: root.attempt("docker info")[0] == 0)
    root.ok(f"docker load --input {site.package('*-image.tar')}")
    shutil.copytree(REPOSITORY / "actors", root.home / "actors")
    # There is no registry here, so the gateway takes the image from this machine, as its comment offers.
    root.ok("""tar -C /bin -c busybox | docker import --change 'CMD ["/busybox", "echo", "hello"]' - hello-world
               sed -i 's/# volumes:/volumes:/' actors/dispatchers/docker-compose.yml""")
    try:
        for folder in FOLDERS:
            root.ok(f"cd actors/{folder} && docker-compose up -d")
        zg = "cd actors/dispatchers && docker-compose exec -T gateway zg"
        until("all nodes are up", lambda: root.attempt(f"{zg} node list")[1].count(" up ") == 6)
        token = root.ok(f"{zg} token new write").strip()
        print(root.ok(f"ZG_URL=http://127.0.0.1:7700 ZG_TOKEN={token} {REPOSITORY}/actors/sample_submit.sh hello-world")[:200])
    finally:
        for folder in FOLDERS:
            root.attempt(f"cd actors/{folder} && docker-compose logs >../../{folder}.log; docker-compose down -v")
        docker.terminate()
        docker.wait(timeout=60)
