"""The frames between an executor, its child `zg`, and its processes.

A frame is the length of its body, its kind, and the body. `zg` reads only the frames that are meant
for it (`crates/executor/src/frame.rs`), and passes the others on.
"""

import struct

HEADER = struct.Struct("<IB")
NUMBER = struct.Struct("<Q")
# Maximum number of bytes in a piece of a result or of output.
PIECE_SIZE = 64 << 10
# The directory of our inputs.
DIRECTORY = ".ziggurat"

# From the executor to zg.
START = 1  # JSON: the job of the processes
WANT = 2  # JSON: how many processes should run or wait
SEND = 3  # SEND_HEADER, the names of blobs, and frames for the process
STOP = 4  # the number of a process, whose chunk is to be canceled
BLOB = 5  # the name of a blob and its next piece; also from zg to processes
FORGET = 6  # the name of a blob; likewise
# The process, and the number of blobs.
SEND_HEADER = struct.Struct("<II")
BLOB_NAME_SIZE = 32

# From zg to the executor. Each body begins with the number of a process, or with 0.
PROCESS = struct.Struct("<I")
STARTED = 10  # the first workspace was captured
ATTACHED = 11  # JSON: the process has a stream
FRAMES = 12  # frames of the process
GONE = 13  # JSON: why the process has ended
NOTE = 14  # a line about the uploaded files
WARNING = 15  # a warning for the user; also from processes

# To a process.
SETUP = 21  # SETUP_HEADER and a pickled dictionary
CALLS = 22  # CALLS_HEADER and a pickled list
LEAVE = 23  # return the calls that have not started, and end
# The seconds that the process may be idle, and that a call may take (0 = no limit).
SETUP_HEADER = struct.Struct("<dd")
# The number of the first call in this process, and the number of calls.
CALLS_HEADER = struct.Struct("<QI")

# From a process.
IMPORTED = 40  # the script was imported
READY = 41  # the initializer has returned
PART = 42  # a piece of the next result
RESULT = 43  # RESULT_HEADER and the last piece of a pickled value or exception
OUTPUT = 44  # 1 or 2, and what the current call has written to that stream
LOG = 45  # LOG_HEADER and a piece of a pickled record of `logging`
RETURNED = 46  # the numbers of calls that will not run here
ENDED = 47  # 1 if a call was running, and how the process has ended
BYE = 48  # the process exits; its other calls have not started
ERROR = 49  # what `shutdown` has to raise
# The number of the call, whether it has returned a value, its seconds, and whether programs of
# calls are still running.
RESULT_HEADER = struct.Struct("<Q?d?")
# The thread that has logged, and whether this is the last piece.
LOG_HEADER = struct.Struct("<Q?")


def frame(kind, *parts):
    body = b"".join(parts)
    return HEADER.pack(len(body), kind) + body


def take_frames(buffer):
    """Removes the complete frames from a bytearray, and returns their kinds and bodies."""
    frames, offset = [], 0
    with memoryview(buffer) as view:
        while offset + HEADER.size <= len(view):
            length, kind = HEADER.unpack_from(view, offset)
            end = offset + HEADER.size + length
            if end > len(view):
                break
            frames.append((kind, bytes(view[offset + HEADER.size : end])))
            offset = end
    del buffer[:offset]
    return frames
