"""Programs that were written for `ProcessPoolExecutor`, on workers that see none of the user's files.

The programs are in `programs/`. Those of `changed/` run with a local pool and with ours, and must print and write the same.
"""

import json
import shutil
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).parent
PYTHON = HERE.parents[1] / "python"
POOL, OURS = "from concurrent.futures import ProcessPoolExecutor as Executor", "from ziggurat import Executor"


def move_in(ann, name="ann"):
    """Gives the user our package, an account, and this venv in a closed home."""
    venv = ann.home.parents[1] / "venv"
    if not venv.exists():
        venv.mkdir()
        subprocess.run(["mount", "--bind", sys.prefix, venv], check=True)
        ann.home.parents[1].chmod(0o700)
    shutil.copytree(HERE / "programs", ann.folder, dirs_exist_ok=True)
    ann.variables["PYTHONPATH"] = f"{PYTHON}/src:{PYTHON}/snakemake/src"
    ann.variables["PATH"] = f"{venv}/bin:{ann.variables['PATH']}"
    ann.variables["XDG_RUNTIME_DIR"] = "/nowhere"
    ann.variables["PYTHONDONTWRITEBYTECODE"] = "1"
    ann.variables["XDG_CACHE_HOME"] = str(venv.with_name("cache"))
    ann.ok(f"zg user add {name} && mv {name}.invitation .. && env -u ZG_CLUSTER zg login ../{name}.invitation")
    ann.variables["OPERATOR"] = ann.variables.pop("ZG_CLUSTER")


def one_line_is_changed(ann):
    move_in(ann)
    ann.write({"helper.py": "STEP = 1\ndef f(x): return x + STEP\n", "data/n.txt": "5\n", ".gitignore": "out/\n", "../lib/far.py": "K = 7\n"})
    for program in sorted((ann.folder / "changed").glob("*.py")):
        command = f"python changed/{program.name} 2>&1 | grep -v '^zg: '; cat out/* 2> /dev/null; rm -rf out; ls -A"
        local = ann.ok(command)
        assert "Traceback" not in local and POOL in program.read_text(), local
        program.write_text(program.read_text().replace(POOL, OURS))
        ann.ok(command, local)


def the_tests_of_cpython_pass(ann):
    move_in(ann, "guido")
    ann.notes("python cpython.py", "Ran 25 tests", "OK")


def batches_options_and_failures(ann):
    move_in(ann, "bob")
    ann.ok("python -m pytest -q -x -p no:cacheprovider behaviour.py")


def a_notebook_sends_its_array_once_and_can_be_interrupted(ann):
    move_in(ann, "eve")
    ann.write({"local.py": "def total(array, row): return float(array[row].sum())\n"})
    ann.ok("python notebook.py")


def the_cluster_is_found_or_its_absence_named(ann):
    move_in(ann, "dan")
    ann.write({"a.py": f"{OURS}\nprint(Executor(python='python3', input=['in']).submit(lambda: open('in').read()).result())", "in": "x"})
    shown = json.loads(ann.ok("zg --json token show"))
    assert ann.ok("zg token show") == f"ZG_URL={shown['urls'][0]}\nZG_TOKEN={shown['token']}\n"
    given = f"ZG_URL={shown['urls'][0]} ZG_TOKEN={shown['token']}"
    python = ann.ok("command -v python").strip()
    assert ann.notes("HOME=/nowhere XDG_RUNTIME_DIR=$OPERATOR/.. python a.py", "sent this folder") == "x\n"
    # The token's account gets the files, although zg has the key of another one.
    ann.ok(f"ZG_CLUSTER=$OPERATOR {given} python a.py", "x\n")
    assert ann.notes(f"PATH=/usr/bin {given} {python} a.py", "not sent, because zg is not in PATH") == "x\n"
    assert ann.notes(f"HOME=/nowhere {given} python a.py", "not sent, because zg does not use this cluster") == "x\n"
    ann.fails(f"PATH=/usr/bin {python} a.py", "put zg in PATH, or set ZG_URL")
    ann.fails("HOME=/nowhere python a.py", "zg dev")
    # Only the imported modules leave a home directory.
    ann.write({"../mine.py": "import os\ndef ls(): return [name for name in sorted(os.listdir()) if name[0].isalpha()]\n", "../b.py": f"import mine\n{OURS}\nprint(Executor().submit(mine.ls).result())"})
    ann.ok("cd; python b.py", "['b.py', 'mine.py']\n")


def snakemake_takes_the_project_along(ann):
    move_in(ann, "sam")
    rules = "import lib\nrule all:\n  input: 'data/in'\n  output: 'out/n'\n  run: open(output[0], 'w').write(lib.f(input[0]))\n"
    ann.write({"Snakefile": rules, "lib.py": "def f(path): return open(path).read() * 2\n", "data/in": "a", ".gitignore": "data/\n"})
    ann.ok("python -m snakemake --executor ziggurat --jobs 1 && cat out/n", "aa")


CASES = [case for name, case in list(vars(sys.modules[__name__]).items()) if name.count("_") > 1 and callable(case)]
