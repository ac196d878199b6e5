"""Runs small shell scripts against Slurm's commands, and compares what they print with the answers of a real Slurm.

usage: run.py ziggurat DIRECTORY    judge the `zg*` executables in DIRECTORY by the recorded answers
       run.py slurm                 check the recorded answers against Debian's Slurm
       run.py record                record its answers

Needs root, because the cases run as the user `nobody`, in namespaces of their own. The variable CASE selects the cases
whose names contain its value. The files `*.cases` consist of:

    === NAME
    the script, which can use the functions of words.sh
    --- slurm
    what it prints to standard output with Slurm

If Ziggurat may differ, one of these follows:

    --- refused: WORD
    --- differs: a part of a line of doc/slurm.md
    what it prints with Ziggurat

A refused case must fail with an error that contains WORD.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from clusters import USER_ID, start_slurm, start_ziggurat

HERE = Path(__file__).resolve().parent
MANUAL = " ".join((HERE.parents[1] / "doc/slurm.md").read_text().split())
# Slurm and Open MPI need an address besides 127.0.0.1.
NETWORK = ("hostname node; ip link add one type veth peer name two; ip address add 10.77.0.1/24 dev one; "
           "for link in lo one two; do ip link set $link up; done")
# The shell is the first process of the namespace, and reaps orphans.
ISOLATED = ["unshare", "--net", "--mount", "--uts", "--pid", "--fork", "--mount-proc", "--kill-child",
            "sh", "-c", f'{NETWORK}; "$@"; exit $?', "sh"]
CASES_AT_ONCE = 6
# Time limit of one case, in seconds.
TIME_MAX = 300
CASE = re.compile(r"^=== (\S+)\n(.*?)^--- slurm\n(.*?)(?:^--- (refused|differs): ([^\n]+)\n(.*?))?(?=^=== |\Z)", re.M | re.S)


@dataclass
class Case:
    name: str
    script: str
    answer: str
    exception: str | None
    words: str | None
    own_answer: str | None

    def fault(self, is_slurm, ended):
        """Says what is wrong with the outcome of the script; None if nothing is."""
        if not is_slurm and self.exception == "refused":
            return None if ended.returncode and self.words in ended.stderr else f"expected a refusal of {self.words}"
        is_different = not is_slurm and self.exception == "differs"
        if is_different and self.words not in MANUAL:
            return f"the manual does not say: {self.words}"
        expected = self.own_answer if is_different else self.answer
        return None if ended.stdout == expected else f"expected:\n{expected}"


def run_case(case, folder, variables):
    directory = folder / "cases" / case.name
    directory.mkdir(parents=True)
    os.chown(directory, USER_ID, USER_ID)
    command = ["timeout", str(TIME_MAX), "bash", "-c", (HERE / "words.sh").read_text() + case.script]
    return subprocess.run(command, cwd=directory, env={**variables, "CASE": case.name}, user=USER_ID, group=USER_ID,
                          extra_groups=[], stdin=subprocess.DEVNULL, capture_output=True, text=True, umask=0o022)


def record(answers):
    def renewed(match):
        start, end = (position - match.start() for position in match.span(3))
        return match[0][:start] + answers.get(match[1], match[3]) + match[0][end:]

    for path in HERE.glob("*.cases"):
        path.write_text(CASE.sub(renewed, path.read_text()))


def check_coverage(cases):
    works = re.search(r"\| works \|([^|]*)\|", MANUAL)[1]
    scripts = "".join(case.script for case in cases if case.exception != "refused")
    missing = [option for option in re.findall(r"`(--[a-z-]+)`", works) if not re.search(f"{option}(?![a-z-])", scripts)]
    if missing:
        sys.exit(f"the manual says that these options work, but no case has them: {' '.join(missing)}")


def judge(folder, system, programs=None):
    begin = time.monotonic()
    cases = [Case(*match.groups()) for path in sorted(HERE.glob("*.cases")) for match in CASE.finditer(path.read_text())]
    check_coverage(cases)
    cases = [case for case in cases if os.environ.get("CASE", "") in case.name]
    is_slurm = system != "ziggurat"
    variables = start_slurm(folder) if is_slurm else start_ziggurat(folder, Path(programs))
    # These need the whole node or all its GPUs, or look at the whole queue.
    alone = [case for case in cases if case.name.startswith("alone-")]
    # Those that wait for a time limit start first.
    together = sorted((case for case in cases if case not in alone), key=lambda case: not case.name.startswith("slow-"))
    outcomes = [run_case(case, folder, variables) for case in alone]
    with ThreadPoolExecutor(CASES_AT_ONCE) as pool:
        outcomes += pool.map(lambda case: run_case(case, folder, variables), together)
    outcomes = list(zip(alone + together, outcomes))
    if system == "record":
        record({case.name: ended.stdout for case, ended in outcomes})
        return print(f"recorded {len(cases)} answers")
    failed = 0
    for case, ended in outcomes:
        if fault := case.fault(is_slurm, ended):
            failed += 1
            print(f"=== {case.name}\n{fault}\ngot:\n{ended.stdout}standard error:\n{ended.stderr[-1000:]}")
    refused, different = (sum(case.exception == kind for case in cases) for kind in ["refused", "differs"])
    print(f"{system}: {len(cases) - failed} of {len(cases)} cases passed in {time.monotonic() - begin:.0f} s; "
          f"Ziggurat refuses {refused}, and differs in {different} as its manual says")
    if failed:
        sys.exit(f"see {folder}")


def main(*arguments):
    folder = Path(tempfile.mkdtemp(prefix="zg-slurm-", dir="/tmp"))
    folder.chmod(0o755)
    if subprocess.run([*ISOLATED, sys.executable, __file__, "--inside", folder, *arguments]).returncode:
        sys.exit(1)
    shutil.rmtree(folder)


if __name__ == "__main__":
    if sys.argv[1] == "--inside":
        judge(Path(sys.argv[2]), *sys.argv[3:])
    else:
        main(*sys.argv[1:])
