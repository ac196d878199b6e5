"""Snakemake's own tests for executor plugins, run with ours."""

from snakemake.common import tests
from snakemake_executor_plugin_ziggurat import ExecutorSettings


class TestWorkflows(tests.TestWorkflowsLocalStorageBase):
    __test__ = True

    def get_executor(self):
        return "ziggurat"

    def get_executor_settings(self):
        return ExecutorSettings()

    def get_assume_shared_fs(self):
        return False
