"""An open page follows its jobs, behind a long queue and in many windows."""

from contextlib import ExitStack

import pytest

STEPS = """
job = [
    { name = "first", command = ["sleep", "1000"] },
    { name = "second", command = ["true"], after = ["first"] },
]
"""
# Searches a list of 50,000 jobs twice, of which three have failed. In between, job 40000 fails too.
SEARCH = """
    const original = fetch;
    const failed = new Set([7, 20_000, 49_990]);
    let count = 0;
    window.fetch = async (url, options) => {
        const query = new URL(url, location).searchParams;
        if (!query.has('mine')) return original(url, options);
        const top = Math.min(query.get('after') - 1, 50_000);
        const length = Math.min(query.get('limit'), top);
        const rows = Array.from({ length }, (_, at) => ({ number: top - at }));
        count += length;
        const headers = top > length ? { Link: `<?after=${top - length + 1}>` } : {};
        return Response.json(rows, { headers });
    };
    return import('./dashboard/search.js').then(async ({ JobSearch }) => {
        const matches = ({ number }) => failed.has(number);
        const mayMatch = (job) => matches(job) || job.number === 40_000;
        const search = new JobSearch({ matches, mayMatch }, 100, {});
        await search.read();
        failed.add(40_000);
        count = 0;
        const { jobs } = await search.read();
        window.fetch = original;
        return [jobs.map((job) => job.number), count];
    });
"""


def submit(dev, arguments, times=1):
    line = f"for i in $(seq {times}); do zg -q submit --no-input {arguments}; done"
    return [int(number) for number in dev.operator.ok(line).split()]


def listed(person):
    return [int(number) for number in person.texts("tbody td:first-child")]


@pytest.fixture(autouse=True)
def without_running_jobs(dev):
    yield
    dev.operator.run("zg job cancel all")


@pytest.mark.ci
def test_follows_the_oldest_of_60_unfinished_jobs(person, dev):
    with dev.operator.machine.hold() as wait:
        (ending,) = submit(dev, f"--shell '{wait}'")
        (canceled,) = submit(dev, "-- sleep 1000")
        waiting, *_ = submit(dev, "--hold -- sleep 1000", times=60)
        person.until("running jobs", lambda: listed(person)[6:8] == [canceled, ending])
        person.go(f"jobs/{ending}")
        person.sees("1 running", "Cancel")
    person.until("end", lambda: person.texts(".head .state") == ["finished"])
    assert "Cancel" not in person.text()

    person.go(f"jobs/{canceled}")
    person.press("button", "Cancel")
    person.press("button", "Cancel job")
    person.sees("1 canceled")

    person.go("jobs")
    person.until(
        "waiting job", lambda: person.texts(f"#job-{waiting} .state") == ["waiting", "held"]
    )
    dev.operator.ok(f"zg job release {waiting}; zg job remove {ending}")
    person.until("running job", lambda: person.texts(f"#job-{waiting} .state") == ["running"])
    person.until("no removed job", lambda: ending not in listed(person))


@pytest.mark.ci
def test_pages_and_filters_omit_no_job(person, dev):
    numbers = submit(dev, "--hold -- true", times=104)
    person.go("jobs")
    person.until("jobs", lambda: listed(person) == numbers[:3:-1])
    numbers += submit(dev, "--hold -- true", times=3)
    person.until("new jobs", lambda: listed(person) == numbers[:6:-1])
    person.press("link", "Older")
    person.until("older jobs", lambda: listed(person)[:7] == numbers[6::-1])

    person.click("select option[value='canceled']")
    for number in (numbers[85], numbers[80]):
        dev.operator.ok(f"zg job cancel {number}")
        person.until(f"job {number}", lambda: number in listed(person))


@pytest.mark.ci
def test_a_repeated_search_skips_the_jobs_that_cannot_match(person):
    person.press("link", "Run")
    person.find("field", "Command")
    found, count = person.browser.execute_script(SEARCH)
    assert found == [49_990, 40_000, 20_000, 7] and count < 200


@pytest.mark.ci
def test_the_page_of_a_removed_job_has_no_buttons(person, dev):
    (number,) = submit(dev, "--wait -- true")
    person.go(f"jobs/{number}")
    person.sees("Submit again")
    dev.operator.ok(f"zg job remove {number}")
    person.sees("no job")
    assert person.texts("main .button") == ["Overview"]
    assert all(" 404 " in it for it in person.complaints())


@pytest.mark.ci
def test_holds_and_releases_a_graph(person, dev):
    dev.operator.write({"steps.toml": STEPS})
    number = dev.operator.ok("zg -q submit --file steps.toml").split()[0]
    person.go(f"jobs/{number}")
    person.press("button", "Hold")
    person.until("held", lambda: "held" in person.texts(".head .state"))
    person.press("button", "Release")
    person.find("button", "Hold")
    assert not dev.operator.json(f"job info {int(number) + 2}", "job")["is_held"]


@pytest.mark.ci
def test_seven_windows_follow_their_logs(person, dev):
    with ExitStack() as windows:
        with dev.operator.machine.hold() as wait:
            (number,) = submit(dev, f"--array 1-7 --cpus 0.1 --shell 'echo one; {wait}; echo two'")
            handles = []
            for chunk in range(1, 8):
                url = f"{dev.url}/#/jobs/{number}/{chunk}"
                handles.append(windows.enter_context(person.another("window", url)))
                person.until("first line", lambda: person.texts("pre") == ["one"])

        for handle in handles:
            person.browser.switch_to.window(handle)
            assert not person.browser.execute_script("return document.hidden")
            person.until("second line", lambda: person.texts("pre") == ["one two"])
            person.sees("finished")
