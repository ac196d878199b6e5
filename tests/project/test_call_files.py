"""The files of an executor's calls, compared with a local pool."""

from pathlib import Path

import pytest

from lab import make_venv
from lab.cluster import KINDS

pytestmark = pytest.mark.kinds("rootless", slow=["root"])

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


READ_ONLY = """from pathlib import Path
from ziggurat import Executor

with Executor(python="/usr/bin/python3") as executor:
    print(executor.submit(Path("data").read_text).result())
    for name in ("data", "new", "../beside"):
        print(type(executor.submit(Path(name).write_text, "lost").exception()).__name__)
"""


@pytest.mark.slow
def test_a_worker_that_cannot_mount_has_a_read_only_copy(start_cluster):
    ann = start_cluster(**KINDS["bare"]).login("ann")
    ann.activate(make_venv(ann.home / "venv"))
    ann.write({"a.py": READ_ONLY, "data": "old"})
    assert ann.notes("python a.py", "read-only copy") == "old\n" + "PermissionError\n" * 3
    assert ann.notes("zg shell -- sh -c 'cat data; ! touch new'", "read-only copy") == "old"


@pytest.mark.slow
def test_a_call_without_a_workspace_cannot_create_a_file(ann):
    ann.activate(make_venv(ann.home / "venv"))
    ann.write({"a.py": READ_ONLY.replace("Executor(", 'Executor(no_input=True, input=["data"], ')})
    ann.write({"data": "old"})
    assert ann.ok("python a.py").splitlines()[2] == "PermissionError"
