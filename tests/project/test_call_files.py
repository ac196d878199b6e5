"""The files of an executor's calls in both modes, compared with a local pool."""

from pathlib import Path

import pytest

from lab import make_venv

pytestmark = pytest.mark.kinds("rootless", slow=["root", "bare"])

PROGRAMS = Path(__file__).with_name("programs") / "files"
POOL = "from concurrent.futures import ProcessPoolExecutor as Executor"
OURS = (
    "import functools, ziggurat; "
    "Executor = functools.partial(ziggurat.Executor, python='/usr/bin/python3')"
)


@pytest.mark.ci
@pytest.mark.parametrize(
    "name",
    [
        "current_data.py",
        pytest.param("late_programs.py", marks=pytest.mark.slow),
        pytest.param("many_locks.py", marks=pytest.mark.slow),
        pytest.param("odd_files.py", marks=pytest.mark.slow),
    ],
)
def test_calls_see_and_leave_the_same_files(ann, cluster, name):
    ann.activate(make_venv(ann.home / "venv"))
    program = (PROGRAMS / name).read_text()
    ann.write({"local.py": program, "ours.py": program.replace(POOL, OURS), "../other/file": ""})

    ann.ok("python ours.py", ann.ok("python local.py"))
