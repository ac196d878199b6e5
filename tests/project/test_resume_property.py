"""After random edits, a resumed study has the results of a fresh run, or it refuses to resume.

The judge is the same program, run on this computer. `RESUME_SEED` repeats a failure.
"""

import csv
import io
import os
import random

import pytest

SEED = int(os.environ.get("RESUME_SEED") or random.randrange(1 << 32))
SITES = ["a", "b", "c", "d"]
# Each of these concerns all rows. `../beside` and `ignored` are uploaded only on demand.
SHARED = ["lib.sh", "parts/1", "parts/2", "ignored/table", "../beside/reference"]
PROGRAM = """
. ./lib.sh
value=$(cat $1 $2/* parts/* ignored/table ../beside/reference) || exit 1
echo $value $LIB $RATE $3 | tee result
date +%N >&2
"""
COMMAND = "sh work.sh data/{site} rows/{site} {dose}"


class Study:
    """Edits a project. Each method returns the sites whose rows it changes, or `None` for all."""

    def __init__(self, ann, choose):
        self.ann = ann
        self.choose = choose
        self.doses = {"a": 1, "b": 1}
        self.rate = 0
        self.count = 0

    def text(self):
        self.count += 1
        return f"LIB={self.count}\n"

    def edit_data(self):
        site = self.choose.choice(SITES)
        self.ann.write({self.choose.choice([f"data/{site}", f"rows/{site}/1"]): self.text()})
        return {site}

    def add_data(self):
        site = self.choose.choice(SITES)
        self.ann.write({f"rows/{site}/new{self.count}": self.text()})
        return {site}

    def edit_cell(self):
        site = self.choose.choice(sorted(self.doses))
        self.count += 1
        self.doses[site] = self.count
        return {site}

    def choose_rows(self):
        sites = self.choose.sample(SITES, self.choose.randint(1, len(SITES)))
        self.doses = {site: self.doses.get(site, 1) for site in sites}
        return set()

    def do_nothing_of_note(self):
        self.ann.ok("mkdir -p __pycache__; date +%N > __pycache__/x; touch work.sh")
        return set()

    def edit_shared(self):
        self.ann.write({self.choose.choice(SHARED): self.text()})

    def delete_shared(self):
        self.ann.ok("test -e parts/0 && rm parts/0 || echo 0 > parts/0")

    def edit_variable(self):
        self.rate += 1

    def edit(self):
        harmless = [self.edit_data, self.add_data, self.edit_cell, self.do_nothing_of_note]
        shared = [self.edit_shared, self.edit_shared, self.delete_shared, self.edit_variable]
        edit = self.choose.choice(harmless * 2 + [self.choose_rows] * 5 + shared)
        return edit.__name__, edit()

    def write_sheet(self):
        rows = "".join(f"{site},{dose}\n" for site, dose in self.doses.items())
        self.ann.write({"sheet.csv": f"site,dose\n{rows}"})

    def expected(self, doses):
        lines = [COMMAND.format(site=site, dose=dose) for site, dose in doses.items()]
        script = f"export RATE={self.rate}; {'; '.join(lines)}; rm result"
        return dict(zip(doses, self.ann.ok(script).splitlines()))


@pytest.mark.parametrize(
    ("steps", "options"),
    [
        pytest.param(8, "", marks=pytest.mark.ci),
        pytest.param(40, "", marks=pytest.mark.slow),
        pytest.param(25, "--cache", marks=pytest.mark.slow),
    ],
)
@pytest.mark.parametrize("has_git", [True, False], ids=["git", "plain"])
@pytest.mark.needs("git")
def test_the_rows_of_a_resumed_study_equal_a_fresh_run(ann, steps, options, has_git):
    study = Study(ann, random.Random(SEED))
    own = [path for site in SITES for path in [f"data/{site}", f"rows/{site}/1"]]
    ann.write({"work.sh": PROGRAM, ".gitignore": "ignored\nout\n"})
    ann.write({path: study.text() for path in SHARED + own})
    ann.ok("zg allow ../beside" + "; git init -q ." * has_git)

    history = [f"RESUME_SEED={SEED}"]
    # The start of the run that has each row's result, unless the row has changed since.
    runs = {}
    seen = set()
    has_shared_change = False
    for _ in range(steps):
        study.write_sheet()
        line = f"RATE={study.rate} zg run {options} --name s --each-row sheet.csv --get out"
        ended = ann.run(f"{line} --resume -- {COMMAND} > log")
        history.append(f"{study.doses}: {ended.error}")
        report = "\n".join(history)

        if ended.code != 0:
            assert "--keep-results" in ended.error and not options, report
            # The files of a row that the study has never had belong to no row.
            assert has_shared_change, f"a false refusal\n{report}"
            ann.ok(f"{line} -- {COMMAND} > log")
        if ended.code != 0 or has_shared_change:
            runs.clear()
        if ended.code != 0:
            seen.clear()

        rows = list(csv.DictReader(io.StringIO(ann.ok("zg table last"))))
        expected = study.expected(study.doses)
        assert {row["site"]: row["last_line"] for row in rows} == expected, report
        for site, value in expected.items():
            assert ann.ok(f"cat out/site={site}/result") == f"{value}\n", report

        for row in csv.DictReader(io.StringIO(ann.ok("zg table s"))):
            local = study.expected({row["site"]: row["dose"]})
            assert {row["site"]: row["last_line"]} == local, f"a row that is left out\n{report}"

        stamps = ann.succeeds("zg logs last --stderr").output.split()
        for (site, dose), stamp in zip(study.doses.items(), stamps):
            known_dose, known = runs.get(site, (None, None))
            assert known_dose != dose or known == stamp or options, f"{site} ran again\n{report}"
            runs[site] = (dose, stamp)
        seen.update(study.doses)

        has_shared_change = False
        changed = set()
        for _ in range(study.choose.randint(1, 2)):
            name, sites = study.edit()
            history.append(f"{name} {sites}")
            has_shared_change |= sites is None
            changed |= sites or set()
        has_shared_change |= not changed <= seen | set(study.doses)
        for site in changed:
            runs.pop(site, None)
