"""Runs one job of Snakemake on a worker. `transfer.py` sends this file with each array.

It extracts the small files of its chunk, runs the command, and removes the extracted files again,
because the cluster would keep them as outputs.
"""

import json
import os
import shutil
import subprocess
import sys
import zipfile


def extract(archive, names):
    for name in names:
        is_file = name in archive.NameToInfo
        member = archive.getinfo(name if is_file else name + "/")
        archive.extract(member)
        if is_file:
            os.chmod(name, member.external_attr >> 16 & 0o777)


def relink(product):
    """Rewrites links that point into the chunk's directory, so that they resolve on the user's machine."""
    below = [] if os.path.islink(product) else os.walk(product)
    for path in [product, *(os.path.join(folder, name) for folder, folders, files in below for name in folders + files)]:
        if os.path.islink(path) and (target := os.readlink(path)).startswith(os.getcwd() + "/"):
            os.remove(path)
            os.symlink(target.removeprefix(os.getcwd()), path)


def main():
    with zipfile.ZipFile(".ziggurat/files.zip") as archive:
        plan = json.loads(archive.read(f".ziggurat/{os.environ['ZG_CHUNK']}"))
        names = {*json.loads(archive.read(".ziggurat/sources")), *plan["files"]}
        extract(archive, names)
    # Put caches in TMPDIR, because the home directory may be read-only, and add Snakemake's directory to PATH.
    variables = {"XDG_CACHE_HOME": os.environ["TMPDIR"], **os.environ}
    variables["PATH"] = f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}"
    # Snakemake makes relative links from its shadow directories, and these break if TMPDIR contains a link.
    variables["TMPDIR"] = os.path.realpath(os.environ["TMPDIR"])
    os.makedirs(plan["directory"], exist_ok=True)
    code = subprocess.run(["bash", "-c", plan["command"]], cwd=plan["directory"], env=variables).returncode
    products = tuple(product + "/" for product in plan["products"])
    for name in names:
        if os.path.isfile(name) and not (name + "/").startswith(products):
            os.remove(name)
    shutil.rmtree(os.path.join(plan["directory"], ".snakemake"), ignore_errors=True)
    for product in plan["products"]:
        relink(product)
    sys.exit(code if code >= 0 else 128 - code)


main()
