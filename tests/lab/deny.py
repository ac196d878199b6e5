"""`deny.py WHAT,... COMMAND...` runs a command for which some system calls fail. It needs root.

All descendants of the command inherit the seccomp filter. Root may install one without
`no_new_privs`, so setuid programs still work.

namespaces: no new namespaces and no mounts, as under the default filter of Docker.
overlay: mounts of an overlay fail and all others work, as for a user before Linux 5.11.
pidfd: `pidfd_open` is missing, as on RHEL 8.
flushes: `fsync` and `syncfs` succeed, but do nothing.
"""

import ctypes
import fcntl
import os
import signal
import struct
import sys
from contextlib import suppress
from errno import ENOSYS, EPERM

CALLS = {
    "x86_64": {"clone": 56, "mount": 165, "umount2": 166, "unshare": 272, "seccomp": 317},
    "aarch64": {"clone": 220, "mount": 40, "umount2": 39, "unshare": 97, "seccomp": 277},
}[os.uname().machine]
CALLS |= {
    "x86_64": {"fsync": 74, "syncfs": 306},
    "aarch64": {"fsync": 82, "syncfs": 267},
}[os.uname().machine]
# Newer calls have the same number on all processors.
CALLS |= {"open_tree": 428, "move_mount": 429, "fsopen": 430, "pidfd_open": 434, "clone3": 435}
MOUNT_CALLS = ["mount", "umount2", "open_tree", "move_mount", "fsopen"]
CLONE_NEW_ANY = 0x7E020000

# From linux/filter.h and linux/seccomp.h.
LOAD, JUMP_IF_EQUAL, JUMP_IF_SET, RETURN = 0x20, 0x15, 0x45, 0x06
NUMBER_OFFSET, FIRST_ARGUMENT_OFFSET = 0, 16
ALLOW, FAIL_WITH, NOTIFY = 0x7FFF0000, 0x00050000, 0x7FC00000
# With the error number 0, the call returns 0.
SKIP = FAIL_WITH
SET_MODE_FILTER, NEW_LISTENER, CONTINUE = 1, 8, 1
RECEIVE, SEND = 0xC0502100, 0xC0182101
NOTIFICATION = struct.Struct("QIIiIQ6Q")
RESPONSE = struct.Struct("QqiI")

libc = ctypes.CDLL(None, use_errno=True)


def instruction(code, value, skip_unless=0):
    return struct.pack("HBBI", code, 0, skip_unless, value)


def rule(call, verdict):
    return [instruction(JUMP_IF_EQUAL, CALLS[call], 1), instruction(RETURN, verdict)]


def compile_filter(denied):
    program = [instruction(LOAD, NUMBER_OFFSET)]

    if "pidfd" in denied:
        program += rule("pidfd_open", FAIL_WITH | ENOSYS)

    if "flushes" in denied:
        program += rule("fsync", SKIP) + rule("syncfs", SKIP)

    if "namespaces" in denied:
        for call in ["unshare", *MOUNT_CALLS]:
            program += rule(call, FAIL_WITH | EPERM)
        # A filter cannot read the flags of `clone3`. The C library falls back to `clone`.
        program += rule("clone3", FAIL_WITH | ENOSYS)
        program += [
            instruction(JUMP_IF_EQUAL, CALLS["clone"], 3),
            instruction(LOAD, FIRST_ARGUMENT_OFFSET),
            instruction(JUMP_IF_SET, CLONE_NEW_ANY, 1),
            instruction(RETURN, FAIL_WITH | EPERM),
        ]
    elif "overlay" in denied:
        # Nor can it read the name of a file system, so a process decides.
        program += rule("mount", NOTIFY) + rule("fsopen", NOTIFY)

    return [*program, instruction(RETURN, ALLOW)]


def install(program):
    """Returns the descriptor from which the filter's notifications are read."""
    code = ctypes.create_string_buffer(b"".join(program))
    header = struct.pack("HP", len(program), ctypes.addressof(code))
    listener = libc.syscall(CALLS["seccomp"], SET_MODE_FILTER, NEW_LISTENER, header)
    if listener < 0:
        raise OSError(ctypes.get_errno(), "cannot install a seccomp filter")
    return listener


def names_overlay(pid, address):
    expected = b"overlay\0"
    found = ctypes.create_string_buffer(len(expected))
    local = struct.pack("PN", ctypes.addressof(found), len(expected))
    remote = struct.pack("PN", address, len(expected))
    one = ctypes.c_ulong(1)
    libc.process_vm_readv(pid, local, one, remote, one, ctypes.c_ulong(0))
    return found.raw == expected


def answer_mount(listener):
    notification = bytearray(NOTIFICATION.size)
    fcntl.ioctl(listener, RECEIVE, notification)
    ticket, pid, _, call, _, _, *arguments = NOTIFICATION.unpack(notification)

    file_system = arguments[2] if call == CALLS["mount"] else arguments[0]
    if names_overlay(pid, file_system):
        response = RESPONSE.pack(ticket, 0, -EPERM, 0)
    else:
        response = RESPONSE.pack(ticket, 0, 0, CONTINUE)
    fcntl.ioctl(listener, SEND, response)


def answer_mounts_in_background(listener):
    """Starts a process that is not a child of the command, and that ends with the machine."""
    if os.fork():
        os.wait()
        return
    if os.fork():
        os._exit(0)

    os.setsid()
    os.closerange(0, 3)
    while True:
        # The caller may have been killed meanwhile.
        with suppress(FileNotFoundError):
            answer_mount(listener)


def main():
    denied = sys.argv[1].split(",")
    listener = install(compile_filter(denied))
    if "overlay" in denied:
        answer_mounts_in_background(listener)

    # Python ignores these, and the command would inherit that.
    for number in [signal.SIGPIPE, signal.SIGXFSZ]:
        signal.signal(number, signal.SIG_DFL)
    os.execvp(sys.argv[2], sys.argv[2:])


if __name__ == "__main__":
    main()
