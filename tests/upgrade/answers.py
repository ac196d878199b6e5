"""What a cluster answers about its contents. A later release must answer the same."""

import json

# Prints the hash of each output and result file of a job, and the mode of each.
LIST_RESULTS = """set -e; dir=$(mktemp -d); cd $dir
zg logs {job} --stdout > stdout; zg logs {job} --stderr > stderr
if [ -n "$(zg job ls {job})" ]; then zg get {job} files >&2; fi
find . -name .zg -prune -o -type f -exec sha256sum {{}} + | LC_ALL=C sort -k2
find . -name .zg -prune -o -not -type d -printf '%y %m %p %l\\n' | LC_ALL=C sort -k3
rm -r $dir"""


def ask(shell, command):
    return json.loads(shell.ok(f"zg --json {command}"))


def list_results(shell, job):
    return shell.ok(LIST_RESULTS.format(job=job)).splitlines()


def collect(ann, *subjects):
    """Returns the answers about Ann's ended jobs, and to the queries of these modules.

    The values of their `EXACT_QUERIES` must stay the same, but only the fields of their
    `CHANGING_QUERIES`, whose values depend on the time or the machines.
    """
    exact = [query for subject in subjects for query in subject.EXACT_QUERIES]
    changing = [query for subject in subjects for query in subject.CHANGING_QUERIES]

    jobs = ann.json("job list --all", "jobs")
    ended = [job["number"] for job in jobs if job["finished_at"] and not job.get("jobs")]
    about_jobs = [f"{verb} {job}" for job in ended for verb in ["job info", "chunk list", "job ls"]]
    return {
        "exact": {command: ask(ann, command) for command in exact + about_jobs},
        "changing": {command: ask(ann, command) for command in changing},
        "results": {str(job): list_results(ann, job) for job in ended},
    }


def compare(ann, expected):
    for command, old in expected["exact"].items():
        expect_within(old, ask(ann, command), f"zg {command}: ")
    for command, old in expected["changing"].items():
        expect_fields(old, ask(ann, command), f"zg {command}: ")
    for job, old in expected["results"].items():
        assert list_results(ann, job) == old, f"job {job}"


def expect_within(old, new, place):
    """Expects all values of `old` in `new`, which may have further fields."""
    if isinstance(old, dict) and isinstance(new, dict):
        for key, value in old.items():
            assert key in new, f"{place}.{key} is missing"
            # A restore postpones the expiry of jobs.
            if key != "expires_at":
                expect_within(value, new[key], f"{place}.{key}")
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for index, (one, other) in enumerate(zip(old, new)):
            expect_within(one, other, f"{place}[{index}]")
    else:
        assert old == new, f"{place} was {old}, and is {new}"


def expect_fields(old, new, place):
    """Expects all fields of `old` in `new`, with any values."""
    if isinstance(old, dict) and isinstance(new, dict):
        for key, value in old.items():
            assert key in new, f"{place}.{key} is missing"
            expect_fields(value, new[key], f"{place}.{key}")
    elif isinstance(old, list) and isinstance(new, list):
        for one, other in zip(old, new):
            expect_fields(one, other, f"{place}[]")
