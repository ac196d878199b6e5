"""Runs cells in a Jupyter kernel, as a notebook does."""

import time

from jupyter_client.manager import start_new_kernel
from ziggurat import Client

client = Client()
manager, kernel = start_new_kernel()


def run(cell):
    messages = []
    reply = kernel.execute_interactive(cell, output_hook=messages.append, timeout=120)
    assert reply["content"]["status"] == "ok", reply["content"]
    return messages


def interrupt():
    while not any(job["name"] == "sleep" and job["chunks"]["running"] for job in client.jobs()):
        time.sleep(0.1)
    manager.interrupt_kernel()
    assert kernel.get_shell_msg(timeout=60)["content"]["ename"] == "KeyboardInterrupt"


try:
    run(
        "import numpy, local, time; from ziggurat import Executor; "
        "array = numpy.random.rand(100, 125_000)"
    )
    cell = """with Executor() as executor:
        sums = list(executor.map(local.total, [array] * 100, range(100), progress=True))
assert numpy.allclose(sums, array.sum(axis=1))"""
    updates = [message for message in run(cell) if message["msg_type"] == "update_display_data"]
    assert '<progress value="100" max="100">' in updates[-1]["content"]["data"]["text/html"]
    # A cell that is interrupted does not block the next one.
    run("executor = Executor(1)")
    kernel.execute("executor.submit(time.sleep, 1000).result()")
    interrupt()
    run("assert executor.submit(abs, -1).result() == 1; executor.shutdown()")

    kernel.execute("with Executor() as executor: list(executor.map(time.sleep, [1000] * 100))")
    interrupt()
    while client.jobs():
        time.sleep(0.1)
    run("assert Executor().submit(abs, -1).result() == 1")
finally:
    manager.shutdown_kernel(now=True)
