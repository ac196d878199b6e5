#!/usr/bin/env python3
"""Runs the calls of a chunk on a worker. `executor.py` sends this file with each job.

The input `calls` has the pickled function, and then a list of pickled arguments for each chunk. $ZG_ENTRY holds
the function's length and the offset and length of this chunk's list, so only these parts of the file are fetched.
The result is a list with a tuple for each call: whether it succeeded, its pickled value or exception, its printed
output, and its duration in seconds.
"""

import contextlib
import io
import os
import pickle
import sys
import time
import traceback


# The exit code if the worker has another version of Python.
WRONG_VERSION = 78


class Tee(io.TextIOBase):
    """Keeps what a call prints, and passes it on."""

    def __init__(self, stream):
        self.stream, self.kept = stream, []

    def write(self, text):
        self.kept.append(text)
        return self.stream.write(text)

    def flush(self):
        self.stream.flush()


def call(function, positional, named):
    out, begin = Tee(sys.stdout), time.perf_counter()
    err = Tee(sys.stderr)
    err.kept = out.kept
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        try:
            is_ok, value = True, function(*positional, **named)
            content = dumps(value)
        except BaseException as error:
            is_ok, text = False, traceback.format_exc()
            try:
                content = dumps((error, text))
                pickle.loads(content)
            except Exception:
                # The exception cannot be pickled, so send its description instead.
                content = dumps((RuntimeError(repr(error)), text))
    return is_ok, content, "".join(out.kept), time.perf_counter() - begin


def main():
    version = ".".join(map(str, sys.version_info[:2]))
    if version != os.environ["ZIGGURAT_PYTHON"]:
        print(
            f"the worker runs Python {version}, and the calls are from Python {os.environ['ZIGGURAT_PYTHON']}. "
            "Choose the same one: Executor(python='/path/to/python3')",
            file=sys.stderr,
        )
        sys.exit(WRONG_VERSION)
    function_length, offset, length = map(int, os.environ["ZG_ENTRY"].split())
    with open("calls", "rb") as calls:
        function = pickle.loads(calls.read(function_length))
        calls.seek(offset)
        arguments = pickle.loads(calls.read(length))
    results = [call(function, *pickle.loads(packed)) for packed in arguments]
    with open(os.path.join(os.environ["ZG_OUTPUT_DIR"], "results"), "wb") as file:
        pickle.dump(results, file)


if __name__ == "__main__":
    sys.path.insert(0, os.path.abspath("cloudpickle.zip"))
    from cloudpickle import dumps

    main()
