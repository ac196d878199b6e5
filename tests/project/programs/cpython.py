"""CPython's own tests of executors."""

import unittest

import ziggurat
from test import test_concurrent_futures as tests


class Ours(tests.ExecutorMixin):
    executor_type = ziggurat.Executor


class Wait(Ours, tests.WaitTests, tests.BaseTestCase):
    pass


class AsCompleted(Ours, tests.AsCompletedTests, tests.BaseTestCase):
    pass


class Executor(Ours, tests.ExecutorTest, tests.BaseTestCase):
    pass


class Shutdown(Ours, tests.BaseTestCase):
    test_run_after_shutdown = tests.ExecutorShutdownTest.test_run_after_shutdown
    test_hang_issue12364 = tests.ExecutorShutdownTest.test_hang_issue12364
    test_cancel_futures = tests.ExecutorShutdownTest.test_cancel_futures


unittest.main()
