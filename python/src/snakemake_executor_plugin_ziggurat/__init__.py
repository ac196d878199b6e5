"""Runs the jobs of a Snakemake workflow on a Ziggurat cluster.

Snakemake finds `Executor` and the settings by their names.
"""

import json
import math
import os
import shlex
import sys
from dataclasses import dataclass, field
from typing import Any, AsyncGenerator, Optional

from snakemake_interface_common.exceptions import WorkflowError
from snakemake_interface_executor_plugins.executors.base import SubmittedJobInfo
from snakemake_interface_executor_plugins.executors.remote import RemoteExecutor
from snakemake_interface_executor_plugins.jobs import JobExecutorInterface
from snakemake_interface_executor_plugins.settings import (
    CommonSettings,
    DeploymentMethod,
    ExecutorSettingsBase,
    SharedFSUsage,
)
from ziggurat import Client, Job, ZigguratError
from ziggurat.project import job_name

from .transfer import Step, Transfer, is_sent

# Memory of the Snakemake process that runs a job on a worker.
_OWN_MEMORY_MIB = 256
# Seconds between polls of the arrays' states. A poll takes one small request per array.
_PAUSE = 0.5
# Lines of standard error in the message about a failed job.
_ERROR_LINES = 25
# A chunk has ended if its state in `Job.states` is at least this number.
_FINISHED = 2
_CAUSES = {
    "oom": "used more memory than mem_mb",
    "timeout": "took longer than its runtime",
    "worker_lost": "lost its workers",
}


@dataclass
class ExecutorSettings(ExecutorSettingsBase):
    python: Optional[str] = field(
        default=None,
        metadata={"help": "A Python with Snakemake on the workers. Default: this one is sent."},
    )
    options: Optional[str] = field(
        default=None,
        metadata={
            "help": (
                "Further options of zg submit for all jobs, as JSON, such as '{\"priority\": -1}'."
            )
        },
    )


common_settings = CommonSettings(
    non_local_exec=True,
    implies_no_shared_fs=True,
    can_transfer_local_files=True,
    job_deploy_sources=False,
    auto_deploy_default_storage_provider=False,
    # Environment variables may be secret, so keep them out of the command, which is stored in a
    # file. Other users never see a job's environment, but its files can be shared with them.
    pass_envvar_declarations_to_cmd=False,
)


class Executor(RemoteExecutor):
    """Submits the ready jobs of each rule as one array, and fetches the outputs of each job when it
    has ended.
    """

    def __post_init__(self) -> None:
        self.settings = self.workflow.executor_settings or ExecutorSettings()
        self.options = _parse_options(self.settings.options)
        try:
            self.client = Client()
            if self.client.zg() is None:
                raise ValueError("the plugin needs zg in PATH, logged in to the same cluster")
        except (ValueError, ZigguratError) as error:
            raise WorkflowError(f"Cannot connect to Ziggurat: {error}") from None
        self.transfer: Optional[Transfer] = None
        self.next_seconds_between_status_checks = _PAUSE
        if DeploymentMethod.CONDA in self.workflow.deployment_settings.deployment_method:
            self.share_conda_environments()

    def share_conda_environments(self) -> None:
        """Builds the environments locally, once. Jobs see them at the same paths, as on a shared
        file system.
        """
        self.workflow.storage_settings.shared_fs_usage |= {SharedFSUsage.SOFTWARE_DEPLOYMENT}
        self.workflow.deployment_settings.conda_prefix = self.workflow.persistence.conda_env_path
        self.dag.update_conda_envs()
        self.dag.create_conda_envs()

    def get_python_executable(self) -> str:
        return shlex.quote(self.settings.python or sys.executable)

    def additional_general_args(self) -> str:
        # Overrides any --directory of the user, which names a path on this machine.
        return "--directory ."

    def get_job_exec_prefix(self, job: JobExecutorInterface) -> str:
        # Here `conda` may be a shell function.
        base = self.workflow.conda_base_path
        return f"export PATH=$PATH:{shlex.quote(base)}/condabin" if base else ""

    def run_job(self, job: JobExecutorInterface) -> None:
        self.submit([job])

    def run_jobs(self, jobs: list[JobExecutorInterface]) -> None:
        arrays: dict[tuple, list[JobExecutorInterface]] = {}
        for job in jobs:
            self.run_job_pre(job)
            # Resources often depend on the size of an input. Similar jobs share an array with the
            # largest of their needs.
            sizes = [_resource(job, name).bit_length() for name in ("mem_mb", "runtime")]
            arrays.setdefault((job.name, job.threads, *sizes), []).append(job)
        for array in arrays.values():
            self.submit(array)

    def submit(self, jobs: list[JobExecutorInterface]) -> None:
        flags = {"name": job_name(jobs[0].name), "cpus": str(max(1, jobs[0].threads))}
        flags = {name: value for name, value in flags.items() if name not in self.options} | {
            "env": self.envvars()
        }
        if memory := max(_resource(job, "mem_mb") for job in jobs):
            flags["mem"] = f"{memory + _OWN_MEMORY_MIB}MiB"
        if minutes := max(_resource(job, "runtime") for job in jobs):
            flags["time_limit"] = f"{minutes}m"

        waiting = iter(jobs)
        try:
            if self.transfer is None:
                self.transfer = Transfer(
                    self.client, self.settings.python, self.options, self.dag.get_sources()
                )
            for array, count in self.transfer.submit(
                [Step(self.format_job_exec(job), _inputs(job)) for job in jobs], flags
            ):
                self.logger.info(
                    f"Submitted {count} job(s) of {jobs[0].name} as Ziggurat job {array.number}."
                )
                for chunk, job in zip(range(1, count + 1), waiting):
                    info = SubmittedJobInfo(
                        job, f"{array.number}.{chunk}", {"array": array, "chunk": chunk}
                    )
                    self.report_job_submission(info)
        except (ZigguratError, OSError) as error:
            for job in waiting:
                self.report_job_error(
                    SubmittedJobInfo(job), msg=f"Cannot submit the job to Ziggurat: {error}. "
                )

    async def check_active_jobs(
        self, active_jobs: list[SubmittedJobInfo]
    ) -> AsyncGenerator[SubmittedJobInfo, None]:
        states: dict[Job, bytes] = {}
        is_reachable = True
        for info in active_jobs:
            array, chunk = info.aux["array"], info.aux["chunk"]
            try:
                if is_reachable and array not in states:
                    states[array] = array.states()
                if is_reachable and states[array][chunk - 1] >= _FINISHED:
                    self.complete(info, array, chunk)
                    continue
            except (ZigguratError, OSError) as error:
                if isinstance(error, ZigguratError) and error.is_temporary:
                    # The jobs continue, and their results are kept.
                    self.logger.warning(f"Ziggurat is not responding: {error}. Trying again.")
                    is_reachable = False
                else:
                    self.report_job_error(
                        info,
                        msg=(
                            f"Cannot fetch the results of Ziggurat job {info.external_jobid}: "
                            f"{error}. "
                        ),
                    )
                    continue
            yield info

    def complete(self, info: SubmittedJobInfo, array: Job, chunk: int) -> None:
        row = array.chunk(chunk)
        if row["state"] != "finished":
            if row["state"] == "failed":
                self.transfer.fetch(array, row, _local(info.job.log))
            why = (
                _CAUSES.get(row["cause"], "failed")
                if row["state"] == "failed"
                else f"was {row['state']}"
            )
            lines = array.log(chunk, "stderr").splitlines()[-_ERROR_LINES:]
            end = "".join(f"        {line}\n" for line in lines)
            message = (
                f"Ziggurat job {info.external_jobid} {why}. "
                f"See: zg job logs --stderr {info.external_jobid}\n{end}"
            )
            return self.report_job_error(info, msg=message)

        self.transfer.fetch(array, row, _products(info.job))
        unneeded = set(self.dag.get_unneeded_temp_files(info.job))
        missing = [
            path
            for path in _local(info.job.output)
            if path not in unneeded and not os.path.lexists(path)
        ]
        if missing:
            message = (
                f"{missing[0]} was written on a worker, outside of the working directory: "
                "use a path in it. "
            )
            return self.report_job_error(info, msg=message)
        self.report_job_success(info)

    def print_job_error(
        self, job_info: SubmittedJobInfo, msg: Optional[str] = None, **kwargs: Any
    ) -> None:
        # Snakemake drops the message of a group.
        if msg and job_info.job.is_group():
            self.logger.error(msg)
        super().print_job_error(job_info, msg, **kwargs)

    def cancel_jobs(self, active_jobs: list[SubmittedJobInfo]) -> None:
        # Cancel all arrays, because `active_jobs` omits the jobs whose state is being checked.
        for array in self.transfer.arrays if self.transfer else []:
            array.cancel()


def _parse_options(text: Optional[str]) -> dict[str, Any]:
    try:
        options = json.loads(text or "{}")
    except ValueError:
        options = None
    if not isinstance(options, dict):
        raise WorkflowError(
            f'--ziggurat-options: {text} is not a JSON object such as {{"priority": -1}}'
        )
    return options


def _resource(job: JobExecutorInterface, name: str) -> int:
    """Returns how much of a resource the job requests, or 0 if it does not specify an amount."""
    value = job.resources.get(name)
    return math.ceil(value) if isinstance(value, (int, float)) else 0


def _members(job: JobExecutorInterface) -> list[JobExecutorInterface]:
    """Returns the jobs of a group in dependency order, or the job itself if it is not a group."""
    return list(job) if job.is_group() else [job]


def _local(files: Any) -> list[str]:
    """Leaves out the files that a storage plugin transfers."""
    return [str(file) for file in files if not file.is_storage]


def _inputs(job: JobExecutorInterface) -> list[str]:
    updated = [file for member in _members(job) for file in member.output if "update" in file.flags]
    return [
        path for path in _local([*job.input, *updated]) if is_sent(path) and os.path.exists(path)
    ]


def _products(job: JobExecutorInterface) -> list[str]:
    return [path for member in _members(job) for path in _local(member.products()) if is_sent(path)]
