"""Ways to time a command, and to compare it between a local run, HyperQueue and Ziggurat."""

import os
from dataclasses import dataclass, field


@dataclass
class Result:
    """The seconds of each round. A list is empty if that side does not do the work."""

    work: str
    ziggurat: list[float]
    local: list[float] = field(default_factory=list)
    hyperqueue: list[float] = field(default_factory=list)
    rsync: list[float] = field(default_factory=list)
    counts: str = ""


def seconds_of(person, line):
    """Times a line inside its shell, which takes milliseconds to start."""
    script = f"begin=$EPOCHREALTIME; {{ {line}; }} > /dev/null && echo $begin $EPOCHREALTIME"
    begin, end = map(float, person.ok(script).split())
    return end - begin


def cpu_seconds_of(person, line, program=""):
    """The CPU time that the machine's processes use during a line, or only those of `program`."""
    # A process may end before it is read. Its time has then been added to its parent's.
    read = f"$(grep --no-filename --no-messages -F '({program}' /proc/[0-9]*/stat; true)"
    script = f'begin={read}; {{ {line}; }} > /dev/null && echo "$begin" && echo && echo "{read}"'
    begin, end = map(total_cpu_seconds, person.ok(script).split("\n\n"))
    return end - begin


def total_cpu_seconds(statuses):
    """Adds up utime, stime, cutime and cstime of lines from /proc/PID/stat."""
    ticks = 0
    for status in statuses.splitlines():
        fields = status.rpartition(")")[2].split()
        ticks += sum(map(int, fields[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


def compare(work, person, lines, rounds, prepare="true", measure=seconds_of, warm_up=True):
    """Measures the line of each side in turns. `prepare` runs before each line, and is not timed.

    With `warm_up`, an additional first round does not count.
    """
    # Otherwise, the first rounds would compete with the writeback of the project's files.
    os.sync()

    if warm_up:
        for line in lines.values():
            person.ok(prepare)
            person.ok(line)

    times = {side: [] for side in lines}
    for _ in range(rounds):
        for side, line in lines.items():
            person.ok(prepare)
            times[side].append(measure(person, line))
    return Result(work, **times)
