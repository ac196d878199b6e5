"""Looks at each view of the web page as a user and as an operator, at the width of a phone and of a desktop.

usage: page_views.py URL OPERATOR_TOKEN USER_TOKEN

The cluster has two workers with two CPUs each, and worker1 has a GPU and the label site=north. The user is ann, whose
login is in the directory `ann`. The variable ZG holds the path of zg.
"""

import os
import re
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

from page import Person, zg

PHONE, DESKTOP = 390, 1280
SWEEP = "echo loss; test {lr}/{seed} != 0.1/7 || { echo the loss is NaN >&2; exit 3; }"
# Stands in for runner.py, whose client needs cloudpickle. It reports a failed call in the same way.
RUNNER = """
import os, sys
def main():
    if os.environ["ZG_CHUNK"] == "2":
        sys.exit("Traceback (most recent call last):\\n  File calls.py\\n1 of 9 calls failed: ZeroDivisionError")
"""


class Viewer(Person):
    """Reads the page with scripts, because asking the driver about each of hundreds of elements is slow."""

    def text(self):
        return " ".join(self.browser.execute_script("return document.body.innerText").split())

    def texts(self, selector):
        """The texts of the visible elements that match."""
        script = "return [...document.querySelectorAll(arguments[0])].filter((it) => it.checkVisibility())"
        return [" ".join(text.split()) for text in self.browser.execute_script(f"{script}.map((it) => it.innerText)", selector)]

    def click(self, selector, text):
        self.until(text, lambda: text in self.texts(selector))
        element = next(it for it in self.browser.find_elements("css selector", selector) if it.text == text)
        # The bars at the top and the bottom of the page could cover it.
        self.browser.execute_script("arguments[0].scrollIntoView({ block: 'center' })", element)
        element.click()

    def sign_in(self, url, token, name):
        self.name, self.is_operator = name, name == "operator"
        self.browser.get("about:blank")
        self.browser.get(f"{url}/#token={token}")
        self.until(name, lambda: self.texts("#caller") == [name])

    def resize(self, width):
        metrics = {"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": False}
        self.browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)

    def opens(self, view, *texts):
        """Opens a view, waits for these texts, and checks that it is no wider than the window."""
        is_open = "return document.querySelector('main:not([aria-busy], [data-old])')"
        self.until("view", lambda: self.browser.execute_script(is_open))
        self.browser.execute_script("document.querySelector('main').dataset.old = ''; location.hash = arguments[0]", f"#/{view}")
        self.until(f"view {view}", lambda: self.browser.execute_script(is_open))
        self.sees(*texts)
        excess = self.browser.execute_script("const it = document.documentElement; return it.scrollWidth - it.clientWidth")
        assert excess == 0, f"{view} is {excess} pixels too wide"

    def has_row(self, pattern):
        self.until(f"row {pattern}", lambda: any(re.search(pattern, row) for row in self.texts("tbody tr")))

    def buttons(self):
        return set(self.texts("main button, main .button"))


def ann(*words):
    return zg("--cluster", "ann", *words)


def submit(by, *words):
    return int(by("submit", *words).split()[1])


def make_work():
    """Returns the numbers of jobs that have ended, run or wait, and stay so."""
    made = SimpleNamespace()
    made.sweep = submit(ann, "--name", "sweep", "--param", "lr=0.1,0.01,1e-3", "--param", "seed=1-70", "--shell", SWEEP)

    wave = (Path(__file__).parents[2] / "python/src/ziggurat/wave.py").read_text()
    arguments = eval(re.search("^ARGUMENTS = (.*)", wave, re.M)[1], {"DIRECTORY": ".ziggurat"})
    Path("zg_runner.py").write_text(RUNNER)
    runner = ["--input", "zg_runner.py:.ziggurat/code/zg_runner.py"]
    made.python = submit(ann, "--name", "invert", "--array", "1-2", *runner, "--", "/usr/bin/python3", *arguments)

    sbatch = Path(zg("slurm", "bin").strip()) / "sbatch"
    options = ["--parsable", "--array=4-5", "--output=out-%A-%3a.txt", "--wrap=echo hi"]
    made.slurm = int(subprocess.run([sbatch, *options], check=True, stdout=subprocess.PIPE).stdout)
    for number in (made.sweep, made.python, made.slurm):
        subprocess.run([os.environ["ZG"], "job", "wait", f"{number}"], capture_output=True)

    north = ["--require", "site=north", "--cpus", "2"]
    made.busy = submit(ann, "--name", "busy", *north, "--mem", "64M", "--time-limit", "1h", "--", "sleep", "1000")
    made.next = submit(ann, "--name", "next", *north, "--", "true")
    made.private = submit(zg, "--name", "secret", "--hold", "--", "true")
    made.shared = submit(zg, "--name", "shared", "--hold", "--", "true")
    zg("job", "share", f"{made.shared}", "ann")
    zg("user", "limit", "ann", "--weight", "3")

    # These files are no images, but the tasks exist nevertheless.
    for by, name in ((zg, "operator"), (ann, "ann")):
        Path(f"{name}.csv").write_text(name)
        by("task", "register", f"file:{by('file', 'put', f'{name}.csv').split()[0]}", "--name", f"of-{name}")
    return made


def sees_whose_jobs_there_are_and_why_they_wait(person, made):
    for view in ("jobs", ""):
        person.opens(view)
        person.has_row(f"^{made.next} next true ann waiting the workers are busy")
        person.has_row(f"^{made.python} invert Python calls ann failed")
        person.has_row(f"^{made.private} {'secret true' if person.is_operator else 'private'} operator waiting")
    person.opens(f"jobs/{made.next}")
    person.until("reason", lambda: "Waiting: the workers are busy" in "".join(person.texts("main > :nth-child(2)")))


def sees_what_a_job_asks_for_and_uses(person, made):
    person.opens(f"jobs/{made.busy}", "Owner ann", "Each chunk asks for 2 CPUs, 64 MiB, at most 1 h, site=north", "running")
    assert {"Submit again", "Hold", "Cancel"} <= person.buttons()
    person.opens(f"jobs/{made.shared}", "Owner operator", "Waiting: it is held")
    changes = {"Submit again", "Release", "Cancel"}
    assert person.buttons() & changes == (changes if person.is_operator else set())


def sees_shares_and_what_is_free(person):
    for view in ("", "usage"):
        person.opens(view, "Shares")
        person.has_row("^ann 50 % 3 2 64 MiB 1 1$")
        # Only operators see the weights of others.
        person.has_row("^operator 0 % 1 0 0 2$" if person.is_operator else "^operator 0 % 0 0 2$")
    person.opens("nodes")
    person.has_row("^worker1 up 1 0 of 2 .* 1 of 1 site=north")
    person.has_row("^worker2 up 0 2 of 2")
    assert ("Drain" in person.buttons()) == person.is_operator
    person.opens("nodes/worker1", "Free CPUs 0 of 2", "Free GPUs 1 of 1", "Labels site=north", "Running chunks")
    assert ("Drain" in person.buttons()) == person.is_operator


def sweep_rows(person):
    """The chunk, lr and seed of each row."""
    return [row.split()[:3] for row in person.texts(".sortable tbody tr")]


def dots(person):
    return person.browser.execute_script("return document.querySelectorAll('.scatter circle').length")


def sees_a_sweep(person, made):
    person.opens(f"jobs/{made.sweep}", "1 chunk failed with exit 3 Chunk 7: the loss is NaN", "CPU hours", "210 chunks")
    assert (len(sweep_rows(person)), dots(person)) == (100, 210)
    assert sweep_rows(person)[70] == ["71", "0.01", "1"]
    assert person.texts(".scatter span") == ["lr (logarithmic)"]


def sorts_and_filters_the_sweep(person):
    person.click("th button", "lr")
    assert sweep_rows(person)[0] == ["141", "1e-3", "1"], "numbers are sorted by their size, and over all chunks"
    person.click(".pages button", "Show more")
    assert len(sweep_rows(person)) == 200

    person.browser.find_element("css selector", "[aria-label='Filter chunks']").send_keys("lr<0.1 seed>=69")
    person.click("th button", "seed")
    person.click("th button", "seed")
    for value in ("memory", "{seed}"):
        person.browser.find_element("css selector", f"option[value='{value}']").click()
    for is_reloaded in (False, True):
        if is_reloaded:
            person.browser.refresh()
        person.sees("4 of 210 chunks")
        assert sweep_rows(person) == [["140", "0.01", "70"], ["210", "1e-3", "70"], ["139", "0.01", "69"], ["209", "1e-3", "69"]]
        assert dots(person) == 4 and person.browser.find_elements("css selector", "[aria-label='Memory against seed']")


def sees_errors_and_output(person, made):
    person.opens(f"jobs/{made.sweep}/7", "Failed: It exited with code 3.", "lr=0.1, seed=7")
    person.until("error", lambda: person.texts("pre") == ["the loss is NaN"])
    person.opens(f"jobs/{made.python}", "Failed calls Chunk 2: 1 of 9 calls failed: ZeroDivisionError Traceback")
    assert "Calls of the Python function invert" in person.text() and "zg_runner" not in person.text()
    if person.is_operator:
        file = Path.cwd() / f"out-{made.slurm}-005.txt"
        assert file.read_text() == "hi\n"
        person.opens(f"jobs/{made.slurm}/5", f"Standard output goes to the file {file}")


def sees_files_by_name_and_changes_only_own_tasks(person):
    person.opens("files")
    named = person.texts("tbody a[download]")
    assert named == (["ann.csv", "operator.csv"] if person.is_operator else ["ann.csv"]), named
    person.opens("files/all")
    assert len(person.texts("tbody a[download]")) > len(named)
    person.opens("tasks", "of-ann", "Register")
    for number, owner in ((1, "operator"), (2, "ann")):
        person.opens(f"tasks/{number}", f"of-{owner}")
        changes = {"Remove", "Refresh"}
        assert person.buttons() & changes == (changes if person.name in ("operator", owner) else set())
    person.opens("ledger", "Accounts")
    person.opens("run", "Submit")


def cancels_the_job_of_another_account(person, made):
    person.opens(f"jobs/{made.next}", "Owner ann")
    person.press("button", "Cancel")
    person.press("button", "Cancel job")
    person.sees("1 canceled")


def changes_nothing_with_a_token_for_reading(person, made):
    assert not person.texts("#run")
    for view in (f"jobs/{made.busy}", "files", "tasks", "tasks/2", "run"):
        person.opens(view)
        assert person.buttons() <= {"Copy", "Copy address", "stdout", "stderr"}, (view, person.buttons())


def main(url, operator_token, user_token):
    made = make_work()
    person = Viewer(Path.cwd() / "browser")
    try:
        for name, token in (("ann", user_token), ("operator", operator_token)):
            person.sign_in(url, token, name)
            for width in (PHONE, DESKTOP):
                print(f"as {name}, {width} pixels wide", file=sys.stderr)
                person.resize(width)
                sees_whose_jobs_there_are_and_why_they_wait(person, made)
                sees_what_a_job_asks_for_and_uses(person, made)
                sees_shares_and_what_is_free(person)
                sees_a_sweep(person, made)
                # This takes long, so each person does it at one of the widths.
                if person.is_operator == (width == DESKTOP):
                    sorts_and_filters_the_sweep(person)
                sees_errors_and_output(person, made)
                sees_files_by_name_and_changes_only_own_tasks(person)
        cancels_the_job_of_another_account(person, made)
        person.sign_in(url, ann("token", "new", "read").strip(), "ann, read only")
        changes_nothing_with_a_token_for_reading(person, made)
        assert not (complaints := person.complaints()), complaints
    finally:
        person.browser.quit()


main(*sys.argv[1:])
