"""The programs of `programs/changed` print and write the same with a local pool and with ours."""

import shutil
from pathlib import Path

import pytest

from lab import make_venv

PROGRAMS = Path(__file__).with_name("programs") / "changed"
POOL = "from concurrent.futures import ProcessPoolExecutor as Executor"
OURS = "from ziggurat import Executor"
SCIKIT_LEARN = ["scikit-learn", "joblib", "narwhals", "numpy", "scipy", "threadpoolctl"]


@pytest.mark.parametrize(
    "name",
    [
        "modules_and_files.py",
        "script_globals.py",
        "state_of_a_process.py",
        pytest.param("files_of_the_import.py", marks=pytest.mark.ci),
        pytest.param("random_numbers.py", marks=pytest.mark.ci),
        pytest.param("set_up_by_the_script.py", marks=pytest.mark.ci),
        pytest.param("grid_search.py", marks=pytest.mark.slow),
        pytest.param("shared_log.py", marks=pytest.mark.slow),
    ],
)
def test_one_line_is_changed(ann, name):
    packages = SCIKIT_LEARN if name == "grid_search.py" else []
    ann.activate(make_venv(ann.home / "venv", *packages))
    ann.variables["PYTHONDONTWRITEBYTECODE"] = "1"

    shutil.copytree(PROGRAMS, ann.directory / "changed")
    ann.write(
        {
            "helper.py": "STEP = 1\ndef f(x): return x + STEP\n",
            "data/n.txt": "5\n",
            ".gitignore": "out/\n",
            "../lib/far.py": "K = 7\n",
        }
    )
    program = ann.directory / "changed" / name
    command = (
        f"python changed/{name} 2>&1 | grep -v '^zg: '; cat out/* 2> /dev/null; rm -rf out; ls -A"
    )

    local = ann.ok(command)
    assert "Traceback" not in local and POOL in program.read_text(), local

    program.write_text(program.read_text().replace(POOL, OURS))
    ann.ok(command, local)
