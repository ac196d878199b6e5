"""A real S3 server. rclone writes and reads its objects, and DuckDB reads results."""

import json

from .shell import until
from .software import REPOSITORY, conda_environment, copy_tree

KEY, SECRET = "key-of-ann", "secret-of-ann"


class Store:
    """SeaweedFS with the bucket `lab`. It listens on loopback if its machine has no address."""

    def __init__(self, machine):
        packages = ["seaweedfs", "rclone", "duckdb-cli"]
        self.software = conda_environment(REPOSITORY / "target/deploy-cache/buckets", *packages)
        address = machine.address or "127.0.0.1"
        self.endpoint = f"http://{address}:8333"

        remote = {"TYPE": "s3", "PROVIDER": "SeaweedFS", "ENDPOINT": self.endpoint}
        remote |= {"ACCESS_KEY_ID": KEY, "SECRET_ACCESS_KEY": SECRET}
        variables = {f"RCLONE_CONFIG_S3_{name}": value for name, value in remote.items()}
        copy_tree(self.software, machine.directory / "software")
        self.shell = machine.shell("s3", **variables)
        self.shell.variables["PATH"] = f"{machine.directory}/software/bin:/usr/bin:/bin"

        credentials = [{"accessKey": KEY, "secretKey": SECRET}]
        user = {"name": "ann", "credentials": credentials, "actions": ["Admin"]}
        (self.shell.home / "users.json").write_text(json.dumps({"identities": [user]}))
        self.shell.start(
            "weed",
            f"weed server -dir=$HOME -ip={address} -volume.max=100 "
            "-master.volumeSizeLimitMB=100 -s3 -s3.config=$HOME/users.json",
        )
        probe = "rclone -q --low-level-retries 1 mkdir s3:lab && echo | rclone -q rcat s3:lab/x"
        until("S3 answers", lambda: self.shell.run(probe).code == 0)

    def write(self, objects):
        self.shell.ok("rm -rf ~/new")
        for key, content in objects.items():
            path = self.shell.home / "new" / key
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content if isinstance(content, bytes) else content.encode())
        self.shell.ok(
            "rclone -q copy --checksum --s3-encoding None --local-encoding None ~/new s3:lab"
        )

    def read(self, prefix):
        """Copies the objects below a prefix to `~/read`, and returns their contents by path."""
        self.shell.ok(f"rm -rf ~/read; mkdir ~/read; rclone -q copy s3:lab/{prefix} ~/read")
        top = self.shell.home / "read"
        files = [path for path in top.rglob("*") if path.is_file()]
        return {str(path.relative_to(top)): path.read_bytes() for path in files}

    def times(self, prefix):
        listed = self.shell.ok(
            f"rclone lsjson -R --files-only --use-server-modtime s3:lab/{prefix}"
        )
        return {it["Path"]: it["ModTime"] for it in json.loads(listed)}

    def query(self, sql):
        return self.shell.ok(f'cd ~/read; duckdb -noheader -csv -c "{sql}"')
