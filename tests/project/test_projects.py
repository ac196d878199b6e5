"""Projects of several kinds.

Each command must do through `zg run` what it does locally, also after an edit.
"""

import re
import shutil

import pytest

from lab import REPOSITORY

PACKAGE = (
    '[build-system]\nrequires = ["setuptools"]\nbuild-backend = "setuptools.build_meta"\n'
    '[project]\nname = "{}"\nversion = "1"\n'
)
TRAIN = """#!/usr/bin/env python3
import json, os, sys
import numpy, inner, outer, model
data = numpy.loadtxt("data/points.txt")
print(os.getcwd(), sys.prefix, sys.executable, inner.__file__, outer.__file__, numpy.__file__)
print(model.fit(data) + inner.BIAS + outer.BIAS, file=sys.stderr)
os.makedirs("out", exist_ok=True)
json.dump(model.fit(data), open("out/fit.json", "w"))
1 / int(sys.argv[1])
"""


def pinned(name):
    return next(
        line
        for line in (REPOSITORY / "tests/requirements.txt").read_text().split()
        if line.startswith(f"{name}==")
    )


def test_a_venv_with_numpy_and_editable_packages(ann):
    ann.write(
        {
            "train.py": TRAIN,
            "model.py": "def fit(data): return data.sum()\n",
            "data/points.txt": "1\n2\n",
        }
    )
    ann.write(
        {
            "pyproject.toml": PACKAGE.format("inner"),
            "src/inner/__init__.py": "BIAS = 10\n",
            ".gitignore": "*.egg-info\n",
        }
    )
    ann.write(
        {
            "../lib/pyproject.toml": PACKAGE.format("outer"),
            "../lib/outer/__init__.py": "BIAS = 100\n",
        }
    )
    ann.install("/usr/bin/python3", "-m", "venv", ".venv")
    ann.install(
        ".venv/bin/python", "-m", "pip", "install", "-q", pinned("numpy"), "-e", ".", "-e", "../lib"
    )

    for command in [
        ".venv/bin/python train.py 1",
        ".venv/bin/f2py -v",
        "bash -c '. .venv/bin/activate; python train.py 1'",
    ]:
        ann.compare(command)
    ann.profile = ". .venv/bin/activate; "
    for command in [
        "python train.py 1",
        "python3 train.py 1",
        "./train.py 1",
        "sh -c 'pip list | grep -c numpy'",
    ]:
        ann.compare(command)

    ann.ok(
        "sed -i s/sum/max/ model.py; sed -i s/10/20/ src/inner/__init__.py ../lib/outer/__init__.py"
    )
    ann.compare("python train.py 1")
    ann.compare("python train.py 0", code=1)

    ann.notes("zg run -- python train.py 1", "sent this folder (", ", .venv (")
    ann.ok("zg job ls last | grep -o '[^ ]*$'", "out/\nout/fit.json\n")
    ann.fails("zg run -- touch .venv/x", "Read-only")
    ann.ok(
        "cd /; zg run -- python -c 'import outer, inner; print(outer.BIAS + inner.BIAS)'", "220\n"
    )

    ann.profile = ""
    ann.ok(
        "zg run --no-input --software .venv -- python -c 'import numpy; "
        "print(numpy.ones(2).sum())'",
        "2.0\n",
    )
    ann.ok("mv .venv/lib/python3* .venv/lib/python3.2")
    ann.fails("zg run -- .venv/bin/python -V", "needs Python 3.2")


# It downloads the newest builds from conda-forge.
@pytest.mark.tools
def test_a_conda_environment(ann):
    if not shutil.which("micromamba"):
        pytest.skip("needs micromamba")

    prefix = ann.home / "envs/science"
    ann.install(
        "micromamba",
        "create",
        "-q",
        "-y",
        "--always-copy",
        "-p",
        prefix,
        "-c",
        "conda-forge",
        "python=3.12",
    )
    ann.write(
        {
            "job.py": (
                "import sqlite3, ssl, sys\n"
                "print(sys.version, sys.prefix, ssl.create_default_context().cert_store_stats())\n"
            )
        }
    )
    ann.profile = f"export PATH={prefix}/bin:$PATH CONDA_PREFIX={prefix}; "
    ann.compare("python job.py")
    ann.compare("pip --version")

    ann.profile = ""
    ann.ok(f"{prefix}/bin/python -m venv --without-pip venv")
    ann.compare("venv/bin/python job.py")

    ann.ok(f"mkdir {prefix}/pkgs; echo cached > {prefix}/pkgs/a")
    ann.fails(
        f"PATH={prefix}/bin:$PATH zg run -- python job.py",
        f"--software {prefix}",
        "is not installed on the worker",
    )
    ann.ok(
        f"zg run --software {prefix} -- sh -c 'python job.py > /dev/null; "
        f"ls {prefix} | grep -cx -e pkgs -e bin'",
        "1\n",
    )


def test_an_environment_that_a_job_has_built(ann):
    ann.write(
        {
            "build.sh": (
                "#!/bin/sh\nmkdir -p env/bin; "
                'printf \'#!/bin/sh\\ncat "%s/env/word"\' "$PWD" > env/bin/say; '
                "chmod +x env/bin/say; echo hi > env/word\n"
            )
        }
    )
    ann.ok("zg submit --name build --begin 1s -- ./build.sh")
    for command in ["--no-input -- say", "--input . -- env/bin/say"] * 2:
        ann.ok(f"zg run --software job:build/env {command}", "hi\n")


def test_make_rebuilds_what_was_edited(ann):
    ann.write(
        {
            "Makefile": 'prog: src/main.o\n\tcc -o $@ $^\nlink: prog\n\tln -s "$$PWD/prog" $@\n',
            "src/main.c": 'int main() { return __builtin_puts("one") < 0; }\n',
        }
    )
    assert "one" in ann.compare("sh -c 'make && ./prog'")
    ann.compare("make")
    ann.ok("sed -i s/one/two/ src/main.c")
    assert "two" in ann.compare("sh -c 'make && ./prog'")

    ann.ok("sed -i s/two/six/ src/main.c")
    ann.ok("zg run --input '*' -- sh -c 'make -s; ./prog'", "six\n")
    ann.ok(
        "zg run --input $(echo 'int main() { return 7; "
        "}' | zg file put -):src/main.c -- sh -c 'make -s; ./prog; echo $?'",
        "7\n",
    )
    ann.ok("zg -q run --get got -- make -s link > /dev/null; readlink got/link", "prog\n")
    ann.compare("make none", code=2)


def test_an_r_script_with_a_library_of_functions(ann):
    script = (
        'source("R/lib.R"); x <- read.csv("data.csv"); print(f(x$a)); message(getwd()); '
        'write.csv(x * 2, "twice.csv")\n'
    )
    ann.write({"analyse.R": script, "R/lib.R": "f <- sum\n", "data.csv": "a\n1\n2\n"})
    ann.compare("Rscript analyse.R")
    ann.ok("echo 'f <- mean' > R/lib.R")
    ann.compare("Rscript analyse.R")
    ann.ok("zg run --cpus 2 -- Rscript -e 'library(parallel); cat(getOption(\"mc.cores\"))'", "2")


def test_sqlite_leaves_results_only_if_it_writes(ann):
    ann.ok(
        "mkdir db; sqlite3 db/big.db 'create table t as select value, "
        "randomblob(1000) from generate_series(1, 2000)'"
    )
    ann.compare("sqlite3 db/big.db 'select count(*) from t'")
    ann.ok("zg -q run --array 1-10 -- sqlite3 db/big.db 'select 1' > /dev/null; zg job ls last", "")
    ann.compare("sqlite3 db/big.db 'delete from t where value > 5'")
    ann.compare("sqlite3 db/big.db 'select count(*) from t'")
    ann.compare(
        "sh -c 'cp -p db/big.db /tmp/$$; printf X | dd of=db/big.db conv=notrunc status=none; "
        "touch -r /tmp/$$ db/big.db; rm /tmp/$$'"
    )


def test_a_wrapper_script_finds_its_neighbours(ann):
    wrapper = '#!/bin/sh\ncd "$(dirname "$0")"; echo "$0"; pwd -P; ls; . ./lib.sh\n'
    ann.write(
        {
            "bin/count.sh": wrapper,
            "bin/lib.sh": "echo one\n",
            "../tools/run.sh": wrapper,
            "../tools/lib.sh": "echo far\n",
            "../far/x": "x\n",
        }
    )
    ann.ok('ln -s ../far data; ln -s "$PWD/bin/lib.sh" absolute; ln -s "$PWD" ../alias')

    for command in [
        "bin/count.sh",
        "./bin/count.sh",
        '"$PWD/bin/count.sh"',
        "../tools/run.sh",
        "cat data/x absolute",
        "sh -c 'cat */x; stat -c \"%n %a %y\" bin/*'",
    ]:
        ann.compare(command)

    ann.ok("echo 'echo two' > bin/lib.sh")
    ann.profile = 'PATH="$PWD/bin:$PATH"; '
    assert "two" in ann.ok("zg run -- count.sh")
    ann.profile = "cd ../alias; "
    ann.ok('zg run -- cat "$PWD/bin/lib.sh"', "echo two\n")

    ann.write({"../bin/sort": "#!/bin/sh\necho mine\n"})
    ann.fails(
        "PATH=~/bin:$PATH zg run -- sort", "bin/sort is not installed on the worker", "--software"
    )


def test_what_is_sent_and_what_stays_here(ann):
    ann.write(
        {
            ".gitignore": "big/\n*.key\n",
            ".git/HEAD": "",
            "a.txt": "a\n",
            "big/b": "b\n",
            "secret.key": "k\n",
        }
    )
    everything = "zg run --input . -- sh -c 'find . -type f | sort'"
    assert (
        ann.notes(everything, "sent this folder (2 files", "left out: big/")
        == "./.gitignore\n./a.txt\n"
    )

    ann.ok("zg run -- cat --number big/b", "     1\tb\n")
    ann.ok("zg run -- dd if=big/b status=none", "b\n")
    ann.ok("zg run --input big/b -- sh -c 'cat a.txt */b'", "a\nb\n")
    ann.fails("zg run -- sh -c 'cat a.txt b*/b'", "left out: big/")
    ann.fails("zg run -- sh -c 'cat a.$(echo txt)'", "--input .")
    ann.fails("zg run --no-input -- cat a.txt", "No such file")

    ann.ok("zg -q run --array 1-2 -- sh -c 'echo > x'; zg job get last; zg job get last .")
    ann.ok(everything, "./.gitignore\n./a.txt\n")

    ann.ok("truncate -s 300M huge")
    assert (
        ann.notes("zg run -- sh -c 'ls; cat a.txt'", "more than 256", "--input .") == "a.txt\na\n"
    )
    assert ann.notes("cd; echo h > h; zg run -- sh -c 'ls; cat h'", "home directory") == "h\nh\n"

    show = "sh -c 'echo $A_1,$A_2,$TOKEN,$TZ,$PYTHONPATH'"
    ann.profile = "export A_1=1 A_2=2 TOKEN=t TZ=Asia/Tokyo PYTHONPATH=/p; "
    for options, expected in [
        ("", ",,"),
        ("--env 'A_*'", "1,2,"),
        ("--env-all --env A_1=3", "3,2,t"),
    ]:
        ann.ok(f"zg run {options} -- {show}", f"{expected},Asia/Tokyo,/p\n")


def test_surprises_are_named(ann):
    ann.write(
        {
            ".gitignore": "*.csv\n.env\nout/\n",
            ".git/info/exclude": "notes\n",
            ".env": "",
            "notes": "",
            "in/a": "a\n",
            "in/b.csv": "",
            "out/old": "",
        }
    )
    ann.write(
        {
            "../keys/k": "",
            "../tools/sort": "#!/bin/sh\n",
            "my data": "d\n",
            "test_a.py": "import unittest\nclass T(unittest.TestCase):\n  def test(s): s.fail()\n",
        }
    )
    ann.ok("ln -s ../keys link")

    ann.notes(
        "zg run -- true --exclude=.env",
        "left out: out/, notes, in/b.csv;",
        "named by the command: .env",
        "followed links: link to /",
    )
    ann.notes(
        "PATH=~/tools:$PATH zg run --shell 'sort /dev/null'", "tools/sort is not sent", "--software"
    )
    ann.fails("zg run -- python3 -m unittest", "FAILED")
    ann.ok("zg run --shell 'cat my\\ data'", "d\n")
    ann.ok("zg run --input in/a --shell 'for f in a; do cat $f; done'", "a\n")
    ann.ok(
        "zg -q run --each-file 'in/?' --get . --merge -- cp {file} out/{file.name}; cat out/a",
        "a\n",
    )
    ann.ok("zg run --param n=root --shell 'p=run; echo $p{n} ~{n}'", "runroot ~root\n")

    ann.write(
        {
            "w.sh": (
                "#!/bin/sh\nPATH=$PWD/.venv/bin:$PATH; python3 -c 'import sys; print(sys.prefix)'\n"
            )
        }
    )
    ann.ok("python3 -m venv --without-pip .venv")
    assert ".venv" in ann.compare("./w.sh")
    ann.notes("zg run -- cat in/a", ".venv/")


def test_a_get_replaces_only_what_is_on_the_cluster(ann):
    ann.write({"in": "1\n", "mine": "precious\n"})
    ann.ok(
        "zg -q run --get . -- sh -c 'echo 2 >> in; echo a > out'; zg -q run --get . "
        "-- sh -c 'echo b > o$(echo ut)'; cat in out",
        "1\n2\nb\n",
    )
    ann.ok(
        "zg -q run -- sh -c 'echo 3 >> in; echo c > out; echo > m$(echo ine)'; "
        "echo edit | tee -a in out"
    )
    ann.fails(
        "zg job get last .",
        "in: cannot write: a different file",
        "out: cannot write: a different file",
        "--force",
    )
    ann.ok("cat in out", "1\n2\nedit\nb\nedit\n")
    ann.ok("zg job get last . --force > /dev/null; cat in out", "1\n2\n3\nc\n")
    ann.ok("zg -q run --get . -- rm in; cat in", "1\n2\n3\n")

    ann.write(
        {
            "a.txt": "a\n",
            "b.txt": "precious\n",
            "s.sh": "[ -e b.txt ] || echo default > b.txt; [ ! -e a.txt ] || echo more >> a.txt",
        }
    )
    ann.fails("zg run --each-file '*.txt' --get . --merge -- sh s.sh", "b.txt: cannot write")
    ann.ok("cat a.txt b.txt", "a\nmore\nprecious\n")


def test_the_examples_of_the_readme_run_as_typed(ann):
    shutil.copytree(REPOSITORY / "examples/first-project", ann.folder, dirs_exist_ok=True)
    ann.give(ann.folder)
    block = re.search(
        r"```\ncd examples/first-project\n(.*?)```", (REPOSITORY / "README.md").read_text(), re.S
    )
    outputs = [ann.ok(line) for line in block[1].splitlines()]
    assert len(outputs) > 5 and outputs[0] == ann.ok("python3 train.py"), outputs
