"""The program of a chunk of `spawn`: runs one call, and keeps its result as a file.

The input `calls` has pickles, and ends with an index. The setup's entry is last, and the entry of
chunk N is N entries before it.
"""

import os
import pickle
import struct
import sys

from .program import ClientProgram, mapped_input

# The name of the result.
RESULT = ".ziggurat-result"
# The offset and length of a pickle.
PLACE = struct.Struct("<QQ")


def main():
    calls = mapped_input("calls")
    setup = _read(calls, 0)
    program = ClientProgram(setup, mapped_input, lambda text: print(text, file=sys.stderr))
    program.import_script()

    try:
        arguments = _read(calls, int(os.environ["ZG_CHUNK"]))
        function, positional, named = program.load_call(setup["function"], arguments)
        is_ok, content = True, program.dumps(function(*positional, **named))
    except BaseException as error:
        is_ok, content = False, program.describe(error)

    with open(os.path.join(os.environ["ZG_OUTPUT_DIR"], RESULT), "wb") as file:
        file.write(bytes([is_ok]))
        file.write(content)
    sys.exit(0 if is_ok else 1)


def _read(calls, number):
    offset, length = PLACE.unpack_from(calls, len(calls) - PLACE.size * (number + 1))
    return pickle.loads(calls[offset : offset + length])
