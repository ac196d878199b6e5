"""Runs the commands of a page of the manual, and compares their output with the page.

In a `console` block, a line that begins with `$ ` is a command, and those after it are its standard
output and error. `…` stands for any text, and a run of spaces for any other. On a page with several
people, the prompt has a name, as in `ann$ `. Any other block that begins with a comment such as
`# train.py` is the content of that file.

Pages that show a terminal are compared more strictly: times and sizes may differ, and a line with
only `…` stands for lines that the page leaves out.
"""

import re
import shlex
import shutil
from typing import NamedTuple

from .software import REPOSITORY

# The width of the terminal in which transcripts are captured.
COLUMNS = 100
# The number of characters by which the cut end of a line may move.
CUT_SLACK = 6

# The values that differ between two runs in a terminal.
VARYING = re.compile(
    r"""
      \d{4}-\d\d-\d\d\ [\d:]{8} | [\d.]+\ s\b | [\d.]+\ cpu-hours | \d+\ %
    | [A-Z][a-z]{2}\ \d\d\ \d\d:\d\d
    | ([\d.]+\ +)? [\d.]+\ [KMG]iB      # memory, after the seconds or the CPUs of a table's row
    | (?<=GiB) \ +\d+\ +\d+ (?=\ +operator)    # the use of a machine
    | \d+\ CPUs? | \d+\ variables | :\d{4,5}\b | /home/.*
    | (?<=^zg:\ chunk\ ) [\d.]+\ \(.*?\)   # the chunk that fails first
    """,
    re.VERBOSE,
)

# On a busy machine, Open MPI warns if its child has called `exec` first. It does so with ssh too.
OPEN_MPI_RACE = "plm:rsh: Warning: setpgid"


class Step(NamedTuple):
    # The name in the prompt; may be empty.
    person: str
    command: str
    output: str

    def run(self, reader):
        self.expect(reader.run(f"exec 2>&1; {self.command}").output)

    def run_in_terminal(self, reader):
        """Compares what stays on the screen with the page. Chunks may end in any order.

        Returns the lines of the screen.
        """
        lines = [it for it in screen(reader, self.command) if OPEN_MPI_RACE not in it]

        shown = without_varying(lines)
        expected = without_varying(self.output.splitlines())
        if self.command.startswith("zg run") and "…" not in expected:
            shown.sort()
            expected.sort()

        pattern = "".join(map(pattern_of_line, expected))
        assert re.fullmatch(pattern, "".join(line + "\n" for line in shown)), "\n".join(
            [f"$ {self.command}", *lines, "but the page shows:", self.output]
        )
        return lines

    def run_without_wrapping(self, reader):
        """Like `run_in_terminal`, and expects that every line fits the terminal."""
        lines = self.run_in_terminal(reader)
        assert all(len(line) <= COLUMNS for line in lines), "\n".join(lines)

    def expect(self, printed):
        # On a busy machine, zg says why a job waits, and how far an upload is.
        printed = re.sub(r"^(job \d+ is waiting:|zg: +\d+ %) .*\n", "", printed, flags=re.M)
        pattern = ".*".join(map(re.escape, re.split(r"\n?…\n?", plain(self.output))))
        assert re.fullmatch(pattern, plain(printed), re.S), (
            f"$ {self.command}\n{printed}\nbut the page shows:\n{self.output}"
        )


def pattern_of_line(line):
    if line == "…":
        return r"(.*\n)*"
    # Where a table cuts its last column depends on the width of the times and sizes before it.
    if line.endswith("…") and "<varies>" in line:
        return re.escape(line[:-CUT_SLACK]) + r".*\n"
    return re.escape(line) + "\n"


def plain(text):
    return "\n".join(" ".join(line.split()) for line in text.strip().splitlines())


def screen(reader, command):
    """Runs a command in a terminal, and returns the lines that stay on the screen."""
    line = shlex.quote(f"stty cols {COLUMNS} rows 40; {command}")
    # The input is a pipe that never ends, because `script` would type its end as a character.
    # The other end must not be a child of `script`, which stops reading when any child exits.
    script = f": | TERM=xterm script --quiet --command {line} /dev/null <> /dev/stdin"
    printed = reader.run(script).output

    uncolored = re.sub(r"\x1b\[\d*m", "", printed)
    # A status of several lines is drawn without wrapping, and erased line by line.
    uncolored = re.sub(r"(?s)\x1b\[\?7l.*?\x1b\[\?7h|\x1b\[A\x1b\[K", "", uncolored)
    lines = [line.split("\r\x1b[K")[-1] for line in uncolored.split("\r\n")]
    # A busy machine adds the first kind of line, and a machine without cgroups the next two. The
    # directories that are used in place depend on what the machine has besides the home.
    # A background upload ends before or after its job.
    situational = re.compile(
        r"job \d+ is waiting:|advice:|  next:|in place  |zg: stored |zg: the upload of "
    )
    is_asked_for = command.startswith("zg explain")
    return [line for line in lines if line and (is_asked_for or not situational.match(line))]


def without_varying(lines):
    return [plain(VARYING.sub("<varies>", line)) for line in lines if line]


def steps(name="getting-started/tutorial"):
    return steps_of((REPOSITORY / f"doc/{name}.md").read_text())


def readme_steps():
    return steps_of((REPOSITORY / "README.md").read_text())


def steps_of(page):
    for language, block in re.findall(r"^```(\w*)\n(.*?)^```", page, re.M | re.S):
        if language == "console":
            yield from steps_of_transcript(block)
        elif file := re.match(r"(?:#!.*\n)?(?:#|//) (\w+\.\w+|Snakefile)\n", block):
            yield Step("", f"cat > {file[1]} <<'END'\n{block}END", "")


def steps_of_transcript(block):
    for step in re.split(r"^(?=\w*\$ )", block, flags=re.M)[1:]:
        parts = re.match(r"(\w*)\$ (.*<<'END'\n(?:.*\n)*?END|(?:.*\\\n)*.*)\n((?s:.*))", step)
        yield Step(*parts.groups())


def readme_block(word):
    """The one block of the README that contains `word`."""
    page = (REPOSITORY / "README.md").read_text()
    (block,) = (it for it in re.findall(r"^```\w*\n(.*?)^```", page, re.M | re.S) if word in it)
    return block


def copy_project(reader):
    shutil.copytree(REPOSITORY / "examples/first-project", reader.directory, dirs_exist_ok=True)
    reader.give(reader.directory)


def copy_examples(reader):
    """Puts `examples` into the reader's directory, as in a checkout."""
    shutil.copytree(REPOSITORY / "examples", reader.directory / "examples")
    reader.give(reader.directory)


def follow(reader):
    """Follows the whole page in this shell."""
    try:
        for step in steps():
            step.run(reader)
    finally:
        reader.run("echo yes | zg down --purge")
