"""TensorBoard's reader sees each step of a call, which waits for that."""

import os
import time
from concurrent.futures import ProcessPoolExecutor as Executor

from tensorboard.backend.event_processing.event_accumulator import EventAccumulator
from tensorboard.summary import Writer


def train():
    writer = Writer("runs")
    for step in range(3):
        writer.add_scalar("loss", 1 / (step + 1), step)
        writer.flush()
        while not os.path.exists(f"seen{step}"):
            time.sleep(0.1)
    writer.close()


def count_steps():
    events = EventAccumulator("runs").Reload()
    return len(events.Tensors("loss")) if "loss" in events.Tags()["tensors"] else 0


if __name__ == "__main__":
    os.mkdir("runs")
    with Executor(1) as executor:
        future = executor.submit(train)
        for step in range(3):
            while count_steps() <= step and not future.done():
                time.sleep(0.1)
            open(f"seen{step}", "w").close()
        print("result:", future.result(), count_steps())
