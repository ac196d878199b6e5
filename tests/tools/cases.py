"""A small computation with each tool, in most cases the sum of the squares of 0 to 9.

`test_tools.py` calls this file as an ordinary user. Several of the tools use Slurm's commands.
"""

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

from generated import openapi_generator, openapi_python_client

SUM = 285
HERE = Path(__file__).parent


def square(number):
    return number * number


def client():
    from ziggurat import Client, ZigguratError

    tool, copy = Client(), Path("copy.txt")
    job = tool.submit(
        ["sh", "-c", "cp number copy"], input=[f"{tool.put(str(SUM).encode())}:number"]
    )
    assert job.wait()["exit"] == 0
    tool.download(job.chunk(0)["outputs"][0]["file"], copy)
    try:
        tool.download("nonsense", copy)
    except ZigguratError as error:
        assert error.status == 400, error
        return int(copy.read_text())


def submitit():
    import submitit as tool

    executor = tool.AutoExecutor(folder="submitit")
    assert executor.cluster == "slurm"
    executor.update_parameters(timeout_min=5, mem_gb=1, cpus_per_task=1)
    jobs = executor.map_array(square, range(10))
    return sum(job.result() for job in jobs)


def submitit_checkpoint():
    """The job gets a signal before its time limit, saves its state, and requeues itself."""
    import submitit as tool

    class Squares:
        total, next = 0, 0

        def __call__(self):
            while self.next < 10:
                if self.next == 5 and os.environ.get("SLURM_RESTART_COUNT", "0") == "0":
                    time.sleep(60)
                self.total, self.next = self.total + square(self.next), self.next + 1
            return self.total

        def checkpoint(self):
            assert self.next == 5
            return tool.helpers.DelayedSubmission(self)

    executor = tool.AutoExecutor(folder="checkpoint", slurm_max_num_timeout=3)
    executor.update_parameters(timeout_min=1, slurm_signal_delay_s=56)
    return executor.submit(Squares()).result()


def hydra_submitit():
    """The output of its jobs goes to directories that do not exist yet."""
    Path("app.py").write_text(
        "import hydra\n@hydra.main(version_base=None)\n"
        "def main(config): open(f'square{config.n}', 'w').write(str(config.n ** 2))\n"
        "if __name__ == '__main__': main()\n"
    )
    sweep = ["-m", "+n=range(10)", "hydra/launcher=submitit_slurm"]
    subprocess.run([sys.executable, "app.py", *sweep], check=True)
    return sum(int(path.read_text()) for path in Path().glob("square?"))


def job_in_a_job():
    """A job finds itself in the queue, and submits the next one."""
    inner = f"echo {SUM} > inner.txt"
    outer = f"squeue --me -h -o %j | grep -x outer && sbatch --wait --wrap '{inner}'"
    subprocess.run(["sbatch", "--wait", "-J", "outer", "--wrap", outer], check=True)
    return int(Path("inner.txt").read_text())


def dask_jobqueue():
    from dask_jobqueue import SLURMCluster
    from distributed import Client

    with SLURMCluster(cores=1, memory="1GB", interface="lo", walltime="00:10:00") as cluster:
        cluster.scale(jobs=2)
        with Client(cluster) as client:
            return sum(client.gather(client.map(square, range(10))))


def parsl():
    import parsl as tool
    from parsl.config import Config
    from parsl.executors import HighThroughputExecutor
    from parsl.launchers import SrunLauncher
    from parsl.providers import SlurmProvider

    provider = SlurmProvider(launcher=SrunLauncher(), walltime="00:10:00")
    executor = HighThroughputExecutor(
        address="127.0.0.1", max_workers_per_node=1, provider=provider
    )
    with tool.load(Config(executors=[executor], strategy=None)):
        return sum(
            future.result() for future in [tool.python_app(square)(number) for number in range(10)]
        )


def snakemake_slurm():
    shutil.copy(HERE / "Snakefile", "Snakefile")
    options = [
        "--executor",
        "slurm",
        "--jobs",
        "4",
        "--slurm-init-seconds-before-status-checks",
        "5",
    ]
    subprocess.run(["snakemake", *options], check=True)
    assert Path("sum.txt").read_text() == "0\n1\n2\n3\n"
    return SUM


def snakemake_tests():
    """The test class that Snakemake has for executor plugins."""
    subprocess.run(
        [
            "pytest",
            "-q",
            "-p",
            "no:cacheprovider",
            "--basetemp",
            "pytest",
            HERE / "snakemake_tests.py",
        ],
        check=True,
    )
    return SUM


def snakemake_plugin():
    from ziggurat import Client

    shutil.copytree(HERE / "workflow", "workflow")
    os.chdir("workflow")
    Path("../offset.txt").write_text("0")
    command = ["snakemake", "--executor", "ziggurat", "--jobs", "unlimited"]

    said = subprocess.run([*command, "--keep-going"], capture_output=True, text=True)
    print(said.stderr)
    assert said.returncode == 1 and "failed. See: zg job logs" in said.stderr
    assert (
        Path("logs/broken.log").read_text() == "why it broke\n" and not Path("broken.txt").exists()
    )
    assert [
        job["chunks"]["total"] for job in Client().jobs(all=True) if job["name"] == "square"
    ] == [4]
    assert (
        os.access("made/tool.sh", os.X_OK)
        and Path("made/empty").is_dir()
        and not Path("large.bin").exists()
    )

    again = subprocess.run([*command, "sum.txt"], capture_output=True, text=True, check=True)
    assert "Nothing to be done" in again.stderr, again.stderr
    return int(Path("sum.txt").read_text())


CASES = [
    client,
    submitit,
    submitit_checkpoint,
    hydra_submitit,
    job_in_a_job,
    dask_jobqueue,
    parsl,
    snakemake_slurm,
    snakemake_tests,
    snakemake_plugin,
    openapi_python_client,
    openapi_generator,
]

if __name__ == "__main__":
    found = {case.__name__: case for case in CASES}[sys.argv[1]]()
    assert found == SUM, found
