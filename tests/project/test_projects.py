"""Projects of several kinds.

Each command must do through `zg run` what it does locally, also after an edit. Projects that depend
on their path, or on software outside the project directory, do not run in copy mode.
"""

import shutil

import pytest

from lab import REPOSITORY

pytestmark = pytest.mark.kinds("rootless", slow=["root", "bare"])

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
        for line in (REPOSITORY / "tests/requirements-ci.txt").read_text().split()
        if line.startswith(f"{name}==")
    )


@pytest.mark.kinds("root", "rootless")
@pytest.mark.slow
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

    ann.ok("zg allow ../lib")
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

    ann.ok("zg run -- python train.py 1")
    ann.ok("zg job ls last | grep -o '[^ ]*$'", "out/\nout/fit.json\n")
    ann.ok("zg allow src")
    ann.ok(
        "cd /; zg run -- python -c 'import outer, inner; print(outer.BIAS + inner.BIAS)'", "220\n"
    )

    ann.profile = ""
    ann.ok("mv .venv/lib/python3* .venv/lib/python3.2")
    ann.fails("zg run -- .venv/bin/python -V", "needs Python 3.2")


# It downloads the newest builds from conda-forge.
@pytest.mark.kinds("root", "rootless")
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
    ann.ok(f"PATH={prefix}/bin:$PATH zg run -- python job.py")
    job = ann.json("job info last", "job")
    assert "pkgs" not in str(job)


@pytest.mark.kinds("rootless", slow=["root"])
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


@pytest.mark.kinds("rootless", ci=["root", "bare"])
@pytest.mark.needs("make", "cc")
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


@pytest.mark.ci
@pytest.mark.needs("Rscript")
@pytest.mark.kinds("rootless", slow=["root"])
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


@pytest.mark.slow
@pytest.mark.needs("Rscript")
@pytest.mark.kinds("rootless", slow=["root"])
def test_a_library_of_r_in_the_home(ann):
    package = "Package: mine\nVersion: 1.0\nTitle: Mine\nDescription: Mine.\nLicense: MIT\n"
    ann.write({"../mine/DESCRIPTION": package, "../mine/NAMESPACE": "export(f)\n"})
    ann.write({"../mine/R/f.R": "f <- function() 42\n"})
    library = "Rscript -e 'cat(path.expand(Sys.getenv(\"R_LIBS_USER\")))'"
    ann.ok(f'mkdir -p "$({library})" && R CMD INSTALL --no-docs --no-test-load ../mine')

    assert "42" in ann.compare("Rscript -e 'mine::f()'")


@pytest.mark.ci
@pytest.mark.needs("sqlite3")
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


@pytest.mark.kinds("rootless", ci=["root"])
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
    ann.ok('ln -s "$PWD" ../alias')

    for command in [
        "bin/count.sh",
        "./bin/count.sh",
        '"$PWD/bin/count.sh"',
        "sh -c 'stat -c \"%n %a %y\" bin/*'",
    ]:
        ann.compare(command)
    ann.compare("../tools/run.sh", "--input ../tools")

    ann.ok('ln -s "$PWD/bin" inner')
    ann.compare("sh -c 'cat inn*/lib.sh'")

    ann.ok("ln -s ../far data")
    ann.compare("cat data/x", "--input ../far")
    ann.ok("rm data")

    ann.ok("echo 'echo two' > bin/lib.sh")
    ann.profile = 'PATH="$PWD/bin:$PATH"; '
    assert "two" in ann.ok("zg run -- count.sh")
    ann.profile = "cd ../alias; "
    ann.ok('zg run -- cat "$PWD/bin/lib.sh"', "echo two\n")

    ann.write({"../bin/sort": "#!/bin/sh\necho mine\n"})
    ann.ok("PATH=~/bin:$PATH zg run -- sort", "mine\n")


@pytest.mark.needs("git")
def test_no_command_has_to_name_its_files(ann):
    ann.write(
        {
            ".gitignore": "big/\n*.csv\n",
            "a.txt": "a\n",
            "big/b": "b\n",
            "in/c.csv": "c\n",
            "test_a.py": "import unittest\nclass T(unittest.TestCase):\n  def test(s): s.fail()\n",
        }
    )
    ann.ok("git init -q; zg -q run --array 1-2 --get got -- sh -c 'echo x > x'")

    ann.compare("sh -c 'find . -type f | sort; cat a.$(echo txt) b*/b */*.csv got/*/x'")
    ann.fails("zg run -- python3 -m unittest", "FAILED")
    ann.fails("zg run --no-input -- cat a.txt", "No such file")
    ann.ok("zg run --param n=root --shell 'p=run; echo $p{n} ~{n}'", "runroot ~root\n")

    script = "PATH=$PWD/.venv/bin:$PATH; python3 -c 'import sys; print(sys.prefix[-5:])'"
    ann.write({"w.sh": f"#!/bin/sh\n{script}\n"})
    ann.ok("python3 -m venv --without-pip .venv")
    assert ".venv" in ann.compare("./w.sh")


@pytest.mark.kinds("rootless", ci=["root"], slow=["bare"])
def test_a_file_that_is_saved_in_the_home_is_never_lost(cluster, ann):
    ann.write({"save.sh": "echo m > ~/model\n"})
    ann.ok("zg run --get got -- sh save.sh")
    ann.ok(f"cat got/.zg/root{ann.home}/model", "m\n")

    # Java asks the user database for the home.
    if "namespaces" not in cluster.missing_capabilities:
        ann.write({"save.sh": 'echo j > "$(getent passwd $(id -u) | cut -d: -f6)/java"\n'})
        ann.ok("zg run --get got -- sh save.sh")
        ann.ok(f"cat got/.zg/root{ann.home}/java", "j\n")


def test_a_get_keeps_what_was_edited(ann):
    ann.write({"in": "1\n"})
    ann.ok("zg -q run --get . --shell 'echo 2 >> in; echo a > out'")
    ann.ok("zg -q run --get . --shell 'echo b > out'; cat in out", "1\n2\nb\n")

    ann.ok("zg -q run --shell 'echo 3 >> in; echo c > out'; echo edit | tee -a in out")
    ann.fails(
        "zg job get last .",
        "in: cannot write: a different file",
        "out: cannot write: a different file",
        "--force",
    )
    ann.ok("cat in out", "1\n2\nedit\nb\nedit\n")
    ann.ok("zg job get last . --force > /dev/null; cat in out", "1\n2\n3\nc\n")


def test_a_get_applies_deletions_unless_the_file_was_edited(ann):
    ann.write({"table/year=1/old.csv": "1\n", "table/year=2/old.csv": "2\n", "edited": "old\n"})

    ann.compare("sh -c 'rm -r table; mkdir -p table/year=1; echo 3 > table/year=1/new.csv'")
    ann.ok("cat .zg/replaced/*/table/*/old.csv", "1\n2\n")

    ann.ok("zg run -- rm edited; echo new > edited")
    ann.run("zg get last .")
    ann.ok("cat edited", "new\n")


def test_the_project_is_one_file_system(ann):
    ann.write({"a": "1" * 5000, "data/b": "2" * 7000})
    command = (
        "sh -c 'mkdir new; echo 3 > new/c; find . -xdev -type f | sort; du -xb a data/b new/c'"
    )
    assert "data/b" in ann.compare(command)
    ann.compare("sh -c 'du -xa . | cut -f 2 | sort'")
