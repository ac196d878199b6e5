"""Public software that shares files has its local result with live files, and without root."""

import json
import shutil
from pathlib import Path

import pytest

from lab import Cluster, until
from lab.software import REPOSITORY, copy_tree

pytestmark = pytest.mark.tools

PROGRAMS = Path(__file__).with_name("programs") / "live"
PACKAGES = """python=3.11 pytorch-cpu lightning dask zarr pyarrow optuna filelock scikit-learn
    tensorboard jupyter_server"""
POOL = "from concurrent.futures import ProcessPoolExecutor as Executor"


@pytest.fixture(scope="module")
def scientist(programs):
    with Cluster(programs, rootless=True, workers=4, cpus=1) as cluster:
        ann = cluster.login("ann")
        prefix = ann.home / "envs/science"
        create = ["micromamba", "create", "-qy", "-p", prefix, "-c", "conda-forge"]
        ann.install(*create, *PACKAGES.split())
        copy_tree(REPOSITORY / "python/src", prefix / "lib/python3.11/site-packages")
        ann.give(prefix)
        ann.activate(prefix)
        ann.variables["CONDA_PREFIX"] = str(prefix)
        # The first job sends the environment.
        ann.timeout = 1200
        yield ann


@pytest.fixture
def ann(scientist):
    """She has the programs in her project directory, and a copy of them in `../local`."""
    scientist.ok("rm -rf ./* ../local")
    shutil.copytree(PROGRAMS, scientist.directory, dirs_exist_ok=True)
    scientist.give(scientist.directory)
    scientist.ok("cp -r . ../local")
    return scientist


def result_of(ann, line):
    (result,) = [it for it in ann.ok(line).splitlines() if it.startswith("result:")]
    return result


@pytest.mark.parametrize("nodes", [2, 4])
@pytest.mark.needs("mpicc.openmpi", "mpirun.openmpi")
def test_mpi_builds_its_program_and_writes_one_file(ann, nodes):
    line = f"mpicc.openmpi one_file.c && mpirun.openmpi --oversubscribe -n {nodes} ./a.out"
    local = result_of(ann, f"cd ../local; {line}")
    assert result_of(ann, f"zg run --nodes {nodes} --get . --shell '{line}'") == local
    ann.ok("cmp numbers ../local/numbers")


@pytest.mark.parametrize("nodes", [2, 4])
def test_dask_reads_the_zarr_and_parquet_files_that_it_has_written(ann, nodes):
    local = result_of(ann, "cd ../local; ./arrays.sh")
    assert result_of(ann, f"zg run --nodes {nodes} ./arrays.sh") == local == "result: 1.0 499500"


@pytest.mark.parametrize("nodes", [2, 4])
def test_lightning_tests_its_best_checkpoint(ann, nodes):
    local = result_of(ann, "cd ../local; python best.py")
    assert result_of(ann, f"zg run --nodes {nodes} --on-each torchrun best.py") == local


@pytest.mark.parametrize("name", ["study.py", "curves.py"])
def test_calls_share_their_files(ann, name):
    local = result_of(ann, f"cd ../local; python {name}")
    ann.write({name: (PROGRAMS / name).read_text().replace(POOL, "from ziggurat import Executor")})
    assert result_of(ann, f"python {name}") == local


@pytest.mark.needs("curl")
def test_a_notebook_is_saved_on_this_computer(ann):
    server = "jupyter server --port 8888 --IdentityProvider.token=secret"
    client = ann.start("jupyter", f"zg shell --forward 8888 -- {server}")
    until("it runs", lambda: client.poll() or "is running at" in ann.log("jupyter"), ann.timeout)

    notebook = {"cells": [], "metadata": {"mark": 1}, "nbformat": 4, "nbformat_minor": 5}
    body = json.dumps({"type": "notebook", "content": notebook})
    request = "curl -fsS 'localhost:8888/api/contents/a.ipynb?token=secret'"
    ann.ok(f"{request} -X PUT -d '{body}'")
    assert json.loads(ann.ok("cat a.ipynb")) == notebook

    ann.ok("sed -i s/mark/edited/ a.ipynb")
    assert "edited" in ann.ok(request)
    client.terminate()
    client.wait(60)
    assert "zg allow" not in ann.log("jupyter"), ann.log("jupyter")
