"""Runs the commands of a page such as doc/tutorial.md, and compares their output with the page.

In a `console` block, a line that begins with `$ ` is a command, and those after it are its standard
output and error. `…` stands for any text, and a run of spaces for any other. On a page with several
people, the prompt has a name, as in `ann$ `.
"""

import re
import shutil
from typing import NamedTuple

from .software import REPOSITORY


class Step(NamedTuple):
    # The name in the prompt; may be empty.
    person: str
    command: str
    output: str

    def run(self, reader):
        self.expect(reader.run(f"exec 2>&1; {self.command}").output)

    def expect(self, printed):
        # On a busy machine, zg says why a job waits, and how far an upload is.
        printed = re.sub(r"^(job \d+ is waiting:|zg: +\d+ %) .*\n", "", printed, flags=re.M)
        pattern = ".*".join(map(re.escape, re.split(r"\n?…\n?", plain(self.output))))
        assert re.fullmatch(pattern, plain(printed), re.S), (
            f"$ {self.command}\n{printed}\nbut the page shows:\n{self.output}"
        )


def plain(text):
    return "\n".join(" ".join(line.split()) for line in text.strip().splitlines())


def steps(name="tutorial"):
    page = (REPOSITORY / f"doc/{name}.md").read_text()
    for block in re.findall(r"^```console\n(.*?)^```", page, re.M | re.S):
        for step in re.split(r"^(?=\w*\$ )", block, flags=re.M)[1:]:
            parts = re.match(r"(\w*)\$ (.*<<'END'\n(?:.*\n)*?END|.*)\n((?s:.*))", step)
            yield Step(*parts.groups())


def readme_block(word):
    """The one block of the README that contains `word`."""
    page = (REPOSITORY / "README.md").read_text()
    (block,) = (it for it in re.findall(r"^```\w*\n(.*?)^```", page, re.M | re.S) if word in it)
    return block


def copy_project(reader):
    shutil.copytree(REPOSITORY / "examples/first-project", reader.folder, dirs_exist_ok=True)
    reader.give(reader.folder)


def follow(reader):
    """Follows the whole page in this shell."""
    try:
        for step in steps():
            step.run(reader)
    finally:
        reader.run("echo yes | zg down --purge")
