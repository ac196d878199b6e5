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


def live():
    return [job for job in client.jobs() if job["chunks"]["running"]]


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
    run("import ziggurat; put, sizes = ziggurat.Client.put, []")
    run(
        "ziggurat.Client.put = lambda self, content, *rest: "
        "sizes.append(len(content)) or put(self, content, *rest)"
    )
    run(cell + "\nassert 0 < sum(sizes) < 1e6, sizes")
    jobs = [client.job(job["number"]) for job in client.jobs(all=True) if job["name"] == "total"]
    inputs = {word for job in jobs for word in job.info()["spec"]["input"]}
    assert (
        len(
            [
                word
                for word in inputs
                if ":.ziggurat/" in word and not word.endswith(("/code", "/calls"))
            ]
        )
        == 1
    )

    kernel.execute("with Executor() as executor: list(executor.map(time.sleep, [1000] * 100))")
    while not live():
        time.sleep(0.1)
    manager.interrupt_kernel()
    assert kernel.get_shell_msg(timeout=60)["content"]["ename"] == "KeyboardInterrupt"
    assert client.jobs() == []
    run("assert Executor().submit(abs, -1).result() == 1")
finally:
    manager.shutdown_kernel(now=True)
