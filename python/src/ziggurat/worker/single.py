"""The program of a chunk of `spawn`: runs one call, and keeps its result as a file.

The input `calls` has pickles, and ends with an index. The setup's entry is last, and the entry of
chunk N is N entries before it.
"""

import json
import os
import pickle
import reprlib
import struct
import sys

from .program import ClientProgram, mapped_input

# The name of the result.
RESULT = ".ziggurat-result"
# The offset and length of a pickle.
PLACE = struct.Struct("<QQ")
# The environment variable with the number of the chunk.
NUMBER_VARIABLE = "ZIGGURAT_CALL"
# Maximum number of characters of an item in the table, and of a value.
_TEXT_SIZE_MAX = 100
_VALUE_SIZE_MAX = 10_000


def main():
    calls = mapped_input("calls")
    setup = _read(calls, 0)
    # The table only shows the items, so the calls see an array.
    number = os.environ.pop(NUMBER_VARIABLE)
    os.environ.update(ZG_CHUNK=number, ZG_CHUNK_COUNT=str(setup["count"]))
    program = ClientProgram(setup, mapped_input, lambda text: print(text, file=sys.stderr))
    program.import_script()

    try:
        arguments = _read(calls, int(number))
        function, positional, named = program.load_call(setup["function"], arguments)
        value = function(*positional, **named)
        is_ok, content = True, program.dumps(value)
        if value is not None:
            os.write(1, _value_line(value))
    except BaseException as error:
        is_ok, content = False, program.describe(error)

    with open(os.path.join(os.environ["ZG_OUTPUT_DIR"], RESULT), "wb") as file:
        file.write(bytes([is_ok]))
        file.write(content)
    sys.exit(0 if is_ok else 1)


def short_text(value: object) -> str:
    """Describes an item or a value in a cell of the job's table."""
    is_plain = isinstance(value, str) and value.isprintable() and value.strip() == value != ""
    limits = reprlib.Repr()
    limits.maxstring = limits.maxother = _TEXT_SIZE_MAX
    limits.maxdict = limits.maxlist = limits.maxtuple = 12
    text = str(value) if is_plain else limits.repr(value)
    return text[:_TEXT_SIZE_MAX].encode(errors="replace").decode().replace("\0", " ")


def _value_line(value: object) -> bytes:
    """The line of JSON from which the table takes a value. It follows the call's own output."""

    def plain(inner: object) -> object:
        # The scalars of NumPy and PyTorch.
        return inner.item() if getattr(inner, "shape", None) == () else short_text(inner)  # type: ignore[attr-defined]

    line = "\n"
    try:
        for part in json.JSONEncoder(default=plain).iterencode({"value": value}):
            line += part
            if len(line) > _VALUE_SIZE_MAX:
                raise ValueError("too long")
    except Exception:
        line = "\n" + json.dumps({"value": short_text(value)})

    sys.stdout.flush()
    return f"{line}\n".encode()


def _read(calls, number):
    offset, length = PLACE.unpack_from(calls, len(calls) - PLACE.size * (number + 1))
    return pickle.loads(calls[offset : offset + length])
