"""Prints the licences of everything that is linked into the released program.

The manifests of crates do not name the licences of the C libraries that they bundle, such as
libzmq's MPL-2.0. So the texts come from the sources themselves.
"""

import json
import re
import subprocess
import tarfile
from collections import defaultdict
from pathlib import Path

INTRODUCTION = """\
Ziggurat contains the following software of others, and the Rust standard library (MIT OR
Apache-2.0). The source of each Rust package is published under its name and version.

It contains libzmq without changes, under the Mozilla Public License 2.0. Its source is in the
Rust package zeromq-src, and at https://github.com/zeromq/libzmq.
"""
LICENCE_FILE = re.compile(r"licen[cs]e|copying|copyright|notice", re.IGNORECASE)


def output(line):
    return subprocess.check_output(line.split(), text=True)


def linked_packages(packages):
    tree = output(
        "cargo tree --locked --package zg --features static-zmq"
        " --edges normal,no-proc-macro --prefix none"
    )
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    return [it for it in packages if it["source"] and (it["name"], f"v{it['version']}") in linked]


def directory_of(package):
    return Path(package["manifest_path"]).parent


def texts_of(package):
    paths = sorted(directory_of(package).iterdir())
    texts = [it.read_text() for it in paths if it.is_file() and LICENCE_FILE.match(it.name)]
    if texts:
        return texts

    authors = ", ".join(package["authors"]) or "its authors"
    return [f"By {authors}. The package has no licence file; see {package['repository']}."]


def native_libraries(packages):
    """Yields the name and the licence of each C or C++ library."""
    # Cargo sorts by version, so the newest wins. zmq-sys names an older libzmq, which is not built.
    directories = {package["name"]: directory_of(package) for package in packages}

    libzmq = directories["zeromq-src"] / "vendor"
    yield f"libzmq, from {libzmq.parent.name}", (libzmq / "LICENSE").read_text()
    yield "SHA-1 in libzmq", (libzmq / "external/sha1/license.txt").read_text()
    yield "liblz4", (directories["lz4-sys"] / "liblz4/lib/LICENSE").read_text()

    with tarfile.open(directories["libsodium-sys-stable"] / "LATEST.tar.gz") as archive:
        yield "libsodium", archive.extractfile("libsodium-stable/LICENSE").read().decode()


def main():
    metadata = json.loads(output("cargo metadata --locked --all-features --format-version 1"))
    packages = metadata["packages"]

    names_by_text = defaultdict(list)
    for name, text in native_libraries(packages):
        names_by_text[text.strip()].append(name)
    for package in linked_packages(packages):
        for text in texts_of(package):
            names_by_text[text.strip()].append("{name} {version} ({license})".format(**package))

    print(INTRODUCTION)
    for text, names in names_by_text.items():
        print("=" * 80, *names, "-" * 80, text, "", sep="\n")


if __name__ == "__main__":
    main()
