"""The files of an executor's calls on each kind of worker, compared with a local pool."""

from pathlib import Path

import pytest

from lab import make_venv

PROGRAMS = Path(__file__).with_name("programs") / "files"
POOL = "from concurrent.futures import ProcessPoolExecutor as Executor"
OURS = (
    "import functools, ziggurat; "
    "Executor = functools.partial(ziggurat.Executor, python='/usr/bin/python3')"
)


@pytest.mark.parametrize(
    "name", ["current_data.py", "late_programs.py", "many_locks.py", "odd_files.py"]
)
def test_calls_see_and_leave_the_same_files(ann, cluster, name):
    ann.activate(make_venv(ann.home / "venv"))
    program = (PROGRAMS / name).read_text()
    ann.write({"local.py": program, "ours.py": program.replace(POOL, OURS), "../other/file": ""})

    ann.ok("python ours.py", ann.ok("python local.py"))
