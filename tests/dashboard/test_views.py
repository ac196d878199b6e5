"""Looks at each view of the dashboard as a user and as an operator, at the width of a phone and of
a desktop.

These tests keep `zg dev`, because they sign in to its shared gateway.
"""

import re
from types import SimpleNamespace

import pytest

from lab import DevCluster, Machine, Person, make_venv
from visitor import Visitor

# In pixels.
WIDTHS = {"phone": 390, "desktop": 1280}
WORKER1 = "labels = { site = 'north' }\ngpus = [{ uuid = 'GPU-a', minor = 0 }]"
SWEEP = "echo loss; test {lr}/{seed} != 0.1/7 || { echo the loss is NaN >&2; exit 3; }"
CALLS = """import ziggurat
def invert(number): return 1 / number
print(ziggurat.spawn(invert, [1, 0], python="/usr/bin/python3").number)
"""


class Viewer(Visitor):
    """Reads the page with scripts, because asking the driver about each of hundreds of elements is
    slow.
    """

    def text(self):
        return " ".join(self.browser.execute_script("return document.body.innerText").split())

    def click(self, selector, text):
        self.until(text, lambda: text in self.texts(selector))
        element = next(
            it for it in self.browser.find_elements("css selector", selector) if it.text == text
        )
        # The bars at the top and the bottom of the page could cover it.
        self.browser.execute_script("arguments[0].scrollIntoView({ block: 'center' })", element)
        element.click()

    def opens(self, view, *texts):
        """Opens a view, waits for these texts, and checks that it is no wider than the window."""
        is_open = "return document.querySelector('main:not([aria-busy], [data-old])')"
        self.until("view", lambda: self.browser.execute_script(is_open))
        self.browser.execute_script(
            "document.querySelector('main').dataset.old = ''; location.hash = arguments[0]",
            f"#/{view}",
        )
        self.until(f"view {view}", lambda: self.browser.execute_script(is_open))
        self.sees(*texts)
        excess = self.browser.execute_script(
            "const it = document.documentElement; return it.scrollWidth - it.clientWidth"
        )
        assert excess == 0, f"{view} is {excess} pixels too wide"

    def has_row(self, pattern):
        self.until(
            f"row {pattern}", lambda: any(re.search(pattern, row) for row in self.texts("tbody tr"))
        )

    def buttons(self):
        return set(self.texts("main button, main .button"))


@pytest.fixture(scope="module")
def dev(programs):
    with Machine("views", programs) as machine, machine.network():
        dev = DevCluster(machine, "--workers 2 --cpus 2")
        dev.configure("worker1", WORKER1)
        yield dev


@pytest.fixture(scope="module")
def ann(dev):
    return dev.login("ann", dev.operator.machine.shell("ann", kind=Person))


def submit(shell, arguments):
    return int(shell.ok(f"zg -q submit {arguments}"))


@pytest.fixture(scope="module")
def made(dev, ann):
    """The numbers of jobs that have ended, run or wait, and stay so."""
    operator = dev.operator
    made = SimpleNamespace()
    made.sweep = submit(
        ann, f"--name sweep --param lr=0.1,0.01,1e-3 --param seed=1-70 --shell '{SWEEP}'"
    )

    ann.write({"calls.py": CALLS})
    made.python = int(ann.ok(f"{make_venv(ann.home / 'venv')}/bin/python calls.py"))

    operator.ok("zg slurm bin")
    options = "--parsable --array=4-5 --output=out-%A-%3a.txt"
    made.slurm = int(operator.ok(f"bin/sbatch {options} --wrap='echo hi'"))
    for number in (made.sweep, made.python, made.slurm):
        operator.run(f"zg job wait {number}")

    north = "--require site=north --cpus 2"
    made.busy = submit(ann, f"--name busy {north} --mem 64M --time-limit 1h -- sleep 3000")
    made.next = submit(ann, f"--name next {north} -- true")
    made.private = submit(operator, "--name secret --hold -- true")
    made.shared = submit(operator, "--name shared --hold -- true")
    operator.ok(f"zg job share {made.shared} ann && zg user quota ann --weight 3")

    # These files are not images, but the tasks exist nevertheless.
    for shell, name in ((operator, "operator"), (ann, "ann")):
        shell.write({f"{name}.csv": name})
        file = shell.ok(f"zg file put {name}.csv").split()[0]
        shell.ok(f"zg task register file:{file} --name of-{name}")
    return made


@pytest.fixture(scope="module")
def viewer(dev, made):
    viewer = Viewer(dev.operator.machine)
    with viewer.browser:
        yield viewer


@pytest.fixture(
    params=[
        "ann-phone",
        "operator-desktop",
        pytest.param("ann-desktop", marks=pytest.mark.slow),
        pytest.param("operator-phone", marks=pytest.mark.slow),
    ]
)
def person(request, viewer, dev, ann):
    name, device = request.param.split("-")
    token = dev.token if name == "operator" else ann.ok("zg token new").strip()
    viewer.resize(WIDTHS["desktop"])
    viewer.sign_in(dev.url, token, name)
    viewer.resize(WIDTHS[device])

    yield viewer
    assert viewer.complaints() == []


@pytest.mark.ci
def test_sees_whose_jobs_there_are_and_why_they_wait(person, made):
    person.opens("jobs")
    person.has_row(f"^{made.next} next true ann waiting the workers are busy")
    person.has_row(f"^{made.python} invert Python calls ann failed")
    person.has_row(
        f"^{made.private} {'secret true' if person.is_operator else 'private'} operator waiting"
    )

    person.opens("", "My jobs", "CPUs", "GPUs", "Memory")
    own, other = (made.private, made.next) if person.is_operator else (made.next, made.private)
    person.has_row(f"^{own} .* waiting")
    assert not any(row.startswith(f"{other} ") for row in person.texts("tbody tr"))

    person.opens(f"jobs/{made.next}")
    person.until(
        "reason",
        lambda: "Waiting: the workers are busy" in "".join(person.texts("main > :nth-child(2)")),
    )


@pytest.mark.ci
def test_sees_what_a_job_asks_for_and_uses(person, made):
    person.opens(
        f"jobs/{made.busy}",
        "Owner ann",
        "Requested per chunk 2 CPUs, 64 MiB, at most 1 h, site=north",
        "running",
    )
    assert {"Submit again", "Hold", "Cancel"} <= person.buttons()
    person.opens(f"jobs/{made.shared}", "Owner operator", "Waiting: it is held")
    changes = {"Submit again", "Release", "Cancel"}
    assert person.buttons() & changes == (changes if person.is_operator else set())


@pytest.mark.ci
def test_sees_shares_and_what_is_free(person):
    for view in ("usage", ""):
        person.opens(view, "Shares")
        person.has_row("^ann 50 % 3 2 64 MiB 1 1$")
        # Only operators see the weights of others.
        person.has_row("^operator 0 % 1 0 0 2$" if person.is_operator else "^operator 0 % 0 0 2$")

    person.opens("nodes")
    person.has_row("^worker1 up 1 0 of 2 .* 1 of 1 site=north")
    person.has_row("^worker2 up 0 2 of 2")
    assert ("Drain" in person.buttons()) == person.is_operator
    person.has_row("^storage1 up storage( Drain)?$")
    person.opens(
        "nodes/worker1",
        "Free CPUs 0 of 2",
        "Free GPUs 1 of 1",
        "Used by all programs",
        "Labels site=north",
        "Running chunks",
    )
    assert ("Drain" in person.buttons()) == person.is_operator


def sweep_rows(person):
    """The chunk, lr and seed of each row."""
    return [row.split()[:3] for row in person.texts(".sortable tbody tr")]


def dots(person):
    return person.browser.execute_script(
        "return document.querySelectorAll('.scatter circle').length"
    )


@pytest.mark.ci
def test_sees_a_sweep(person, made):
    person.opens(
        f"jobs/{made.sweep}",
        "1 × the loss is NaN",
        "CPU hours",
        "210 chunks",
    )
    assert (len(sweep_rows(person)), dots(person)) == (100, 210)
    assert sweep_rows(person)[70] == ["71", "0.01", "1"]
    assert person.texts(".scatter span") == ["Duration", "lr (logarithmic)"]


# This takes long, so each person does it at one of the widths.
@pytest.mark.slow
@pytest.mark.parametrize("person", ["ann-phone", "operator-desktop"], indirect=True)
def test_sorts_and_filters_the_sweep(person, made):
    person.opens(f"jobs/{made.sweep}", "210 chunks")
    person.click("th button", "lr")
    person.until("smallest rate first", lambda: sweep_rows(person)[0] == ["141", "1e-3", "1"])
    person.click(".pages button", "Show more")
    assert len(sweep_rows(person)) == 200

    person.browser.find_element("css selector", "[aria-label='Filter chunks']").send_keys(
        "lr<0.1 seed>=69"
    )
    person.click("th button", "seed")
    person.click("th button", "seed")
    person.until("largest seed first", lambda: sweep_rows(person)[0][2] == "70")
    for axis, value in enumerate(["memory_bytes", "seed"]):
        person.browser.find_elements("css selector", f"option[value='{value}']")[axis].click()
    for is_reloaded in (False, True):
        if is_reloaded:
            person.browser.refresh()
        person.sees("4 of 210 chunks")
        assert sweep_rows(person) == [
            ["140", "0.01", "70"],
            ["210", "1e-3", "70"],
            ["139", "0.01", "69"],
            ["209", "1e-3", "69"],
        ]
        assert dots(person) == 4 and person.browser.find_elements(
            "css selector", "[aria-label='Memory against seed']"
        )


@pytest.mark.ci
def test_sees_errors_and_output(person, made, dev):
    person.opens(f"jobs/{made.sweep}/7", "Failed: It exited with code 3.", "lr=0.1, seed=7")
    person.until("error", lambda: person.texts("pre") == ["the loss is NaN"])
    person.opens(
        f"jobs/{made.python}",
        "Failed calls Chunk 2: ZeroDivisionError: division by zero Traceback",
    )
    assert (
        "Calls of the Python function invert" in person.text() and "zg_worker" not in person.text()
    )
    if person.is_operator:
        file = dev.operator.directory / f"out-{made.slurm}-005.txt"
        assert file.read_text() == "hi\n"
        person.opens(f"jobs/{made.slurm}/5", f"Standard output goes to the file {file}")


@pytest.mark.ci
def test_sees_files_by_name_and_changes_only_own_tasks(person):
    person.opens("files")
    named = person.texts("tbody a[download]")
    assert named == (["ann.csv", "operator.csv"] if person.is_operator else ["ann.csv"]), named
    person.opens("files/all")
    assert len(person.texts("tbody a[download]")) > len(named)

    person.until("tasks in the menu", lambda: "Tasks" in person.texts("nav.places a"))
    person.opens("tasks", "of-ann", "Register")
    person.has_row("^of-ann file:.* ann ")
    for number, owner in ((1, "operator"), (2, "ann")):
        person.opens(f"tasks/{number}", f"of-{owner}")
        changes = {"Remove", "Refresh"}
        assert person.buttons() & changes == (
            changes if person.name in ("operator", owner) else set()
        )
    person.opens("ledger", "Accounts")
    person.opens("run", "Submit")


@pytest.mark.ci
@pytest.mark.parametrize("person", ["operator-desktop"], indirect=True)
def test_cancels_the_job_of_another_account(person, ann):
    waiting = submit(ann, "--require site=north --cpus 2 -- true")
    person.opens(f"jobs/{waiting}", "Owner ann")
    person.press("button", "Cancel")
    person.press("button", "Cancel job")
    person.sees("1 canceled")


@pytest.mark.ci
@pytest.mark.parametrize("person", ["ann-desktop"], indirect=True)
def test_changes_nothing_with_a_token_for_reading(person, made, dev, ann):
    person.sign_in(dev.url, ann.ok("zg token new read").strip(), "ann, read only")
    assert not person.texts("#run")
    for view in (f"jobs/{made.busy}", "files", "tasks", "tasks/2", "run"):
        person.opens(view)
        assert person.buttons() <= {"Copy", "Copy address", "stdout", "stderr"}, (
            view,
            person.buttons(),
        )
