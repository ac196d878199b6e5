"""A new user looks at a sweep with `zg ui`, on a laptop that reaches only port 22."""

import shutil

import pytest

from lab import REPOSITORY, SshSite, tutorial
from visitor import Visitor

# The visible part of a small laptop's browser, in pixels.
WINDOW = (1366, 650)
SWEEP = "--param lr=1,0.3,0.1,0.03,0.01 --param depth=1-20 --param seed=1-10"
# The loss is lowest at lr=0.03, depth=13, seed=4. The first chunk has the rarest error.
TRAIN = """#!/usr/bin/awk -f
function fail(text) { print text > "/dev/stderr"; exit 1 }
BEGIN {
    lr = ARGV[1]; depth = ARGV[2]; seed = ARGV[3]
    if (lr == 1 && depth == 1 && seed == 1) fail("cannot open /data/run7/a.csv")
    if (lr == 1 && depth > 4) fail("loss is NaN at step " 10 * depth + seed)
    if (lr == 0.3 && depth == 20) fail("out of memory: " 900 + seed " MiB")

    loss = 0.05 + log(lr / 0.03) ^ 2 + (depth - 13) ^ 2 / 100 + (seed - 4) ^ 2 / 1000
    printf "<svg xmlns='http://www.w3.org/2000/svg' width='120' height='80'>" > "curve.svg"
    printf "<path d='M0 0Q20 70 120 %d' fill='none' ", 75 / (1 + loss) > "curve.svg"
    printf "stroke='blue' stroke-width='4'/></svg>" > "curve.svg"
    printf "{\\"loss\\": %.4f}\\n", loss
}
"""
# Its third JSON line is incomplete while it waits for the command in its argument.
LEARN = r"""
echo loading
printf '{"step": 1, "loss": %s, "odd": NaN}\n{"step": 2, "loss": 0.%s}\n{"st' $ZG_CHUNK $ZG_CHUNK
sleep 0.1; printf '\r49%%\r50%%' >&2
eval "$1"
echo 'ep": 3, "loss": 0.0'$ZG_CHUNK}
"""
GRAPH = """
name = "steps"
job = [
    { name = "split", shell = "echo no disk >&2; exit 1" },
    { name = "slow", command = ["sleep", "1000"] },
]
"""
# The texts of the elements that match, if they lie wholly within the window.
IN_SIGHT = """
    return [...document.querySelectorAll(arguments[0])].filter((it) => {
        const { top, bottom, left, right, height } = it.getBoundingClientRect();
        return height > 0 && top >= 0 && left >= 0 && bottom <= innerHeight && right <= innerWidth;
    }).map((it) => it.innerText?.split(/\\s+/).join(' ').trim() ?? '')
"""


@pytest.fixture(scope="module")
def site(programs):
    with SshSite(programs, hosts=1, only_ssh=True) as site:
        site.ann.ok("zg up h1")
        site.page = site.ann.start_ui()
        yield site


@pytest.fixture(scope="module")
def visitor(site):
    with site.laptop.network():
        visitor = Visitor(site.laptop)
        with visitor.browser:
            visitor.resize(*WINDOW)
            yield visitor


@pytest.fixture
def person(site, visitor):
    visitor.browser.get(site.page)
    visitor.sees("My jobs")
    yield visitor
    assert visitor.complaints() == []


def in_sight(person, selector):
    return person.browser.execute_script(IN_SIGHT, selector)


@pytest.mark.slow
def test_the_best_parameters_and_the_commonest_error_need_no_scrolling(site, person):
    site.ann.write({"train": TRAIN})
    site.ann.fails(f"zg submit --wait --name sweep {SWEEP} -- ./train {{lr}} {{depth}} {{seed}}")

    person.until("job", lambda: any("sweep" in row for row in in_sight(person, "tbody tr")))
    person.click("tbody tr a")
    person.sees("1,000 chunks", "lowest")

    commonest = in_sight(person, ".failures > p")[0]
    assert commonest.startswith("160 × loss is NaN at step N, all with lr=1 "), commonest
    (extremes,) = in_sight(person, ".extremes li")
    assert "lowest 0.05 at lr=0.03 depth=13 seed=4" in extremes

    person.click("th.field button")
    best = ["724", "0.03", "13", "4", "0.05"]
    person.until("best row", lambda: person.texts(".sortable tbody tr")[0].split()[:5] == best)
    assert in_sight(person, ".sortable tbody td.field")[0] == "0.05"
    width = "return document.querySelector('.sortable img')?.naturalWidth"
    person.until("thumbnail", lambda: person.browser.execute_script(width) == 120)
    assert in_sight(person, ".sortable img") and in_sight(person, ".scatter circle")


@pytest.mark.ci
def test_values_are_not_rounded_into_other_ones(site, person):
    fields = '"acc": 0.999996, "near": 0.99999999999, "less": 0.9999950000000001'
    site.ann.write({"line": f'{{"seed": 9223372036854775809, {fields}}}'})
    number = site.ann.ok("zg -q submit --wait --array 1-2 -- cat line").strip()

    person.browser.execute_script(f"location.hash = '#/jobs/{number}'")
    cells = person.until("cells", lambda: person.texts("td.field"))
    assert cells[:4] == ["9223372036854775809", "0.999996", "1.00000", "0.999995"]


@pytest.mark.ci
def test_running_chunks_show_their_lines_and_curves_that_grow(site, person):
    site.ann.write({"learn": LEARN})
    with site.hosts["h1"].hold() as wait:
        number = site.ann.ok(f"zg -q submit --array 1-2 --cpus 0.1 -- sh learn '{wait}'").strip()
        person.browser.execute_script(f"location.hash = '#/jobs/{number}'")

        person.until("lines", lambda: person.texts("td.line") == ["50%", "50%"])
        legend = ["chunk 1 0.1", "chunk 2 0.2"]
        person.until("curves", lambda: person.texts(".legend li") == legend)

    legend = ["chunk 1 0.01", "chunk 2 0.02"]
    person.until("longer curves", lambda: person.texts(".legend li") == legend)
    lengths = "return [...document.querySelectorAll('polyline')].map((it) => it.points.length)"
    assert person.browser.execute_script(lengths) == [3, 3]


def newest_job(ann):
    return ann.json("job info last", "job")


def submit_again(person, ann, **changes):
    """Submits the newest job again. Returns the old and the new one, after that has ended."""
    old = newest_job(ann)
    person.browser.execute_script(f"location.hash = '#/jobs/{old['number']}'")
    # The previous page stays until this one has loaded, and has the same link.
    person.sees(f"Job {old['number']}")
    person.press("link", "Submit again")
    person.until("command", lambda: person.find("field", "Command").get_attribute("value"))
    person.fill(**changes)
    person.press("button", "Submit")

    person.sees(f"Job {old['number'] + 1}")
    ann.ok("zg wait last")
    return old, newest_job(ann)


def definition(job):
    """A job's spec names that job as the one with its inherited values."""
    spec = job["spec"]
    assert spec["inherited"]["values_of"] == job["id"]
    return spec | {"inherited": spec["inherited"] | {"values_of": None}}


@pytest.mark.slow
def test_each_job_of_the_readme_is_submitted_again_unchanged(site, person):
    ann = site.ann
    shutil.copytree(REPOSITORY / "examples/first-project", ann.directory, dirs_exist_ok=True)
    ann.give(ann.directory)
    sweep, fix, *_ = tutorial.readme_steps()
    ann.ok(fix.command)
    lines = [
        tutorial.readme_block("--get .").splitlines()[-1],
        sweep.command,
        r"""zg run --env $'TEXT=one\nB=two\\n ' -- printenv TEXT""",
        r"""zg run -- printf '[%s]' '' ' ' $'a\nb' "'" """,
        "zg run --each-file 'data/*.csv' --mem 300M --time-limit 90s --shell 'wc {file} | cat'",
    ]

    for line in lines:
        ann.ok(line)
        old, new = submit_again(person, ann)
        assert definition(new) == definition(old), line
        ann.ok(f"zg logs {new['number']}", ann.ok(f"zg logs {old['number']}"))

    old, new = submit_again(person, ann, Name="other")
    assert definition(new) == definition(old) | {"name": "other"}


@pytest.mark.ci
def test_a_graph_shows_its_error_and_no_estimate(site, person):
    site.ann.write({"steps.toml": GRAPH})
    number = site.ann.ok("zg -q submit --file steps.toml").split()[0]

    person.browser.execute_script(f"location.hash = '#/jobs/{number}'")
    person.sees(f"Graph {number}", "no disk", "1 running")
    assert "Estimated" not in person.text()
    site.ann.ok(f"zg cancel {number}")


@pytest.mark.ci
def test_the_other_views_work_with_her_key(site, person):
    site.ann.write({"upload.txt": "no image"})
    person.press("link", "Files")
    person.find("field", "Upload files").send_keys(str(site.ann.directory / "upload.txt"))
    person.sees("upload.txt", "Copy address")
    address = person.browser.find_element("css selector", "[aria-live] code").text
    site.ann.ok(f"zg file cat {address}", "no image")

    person.browser.execute_script("location.hash = '#/tasks'")
    person.fill(Image=f"file:{address}", Name="hers")
    person.press("button", "Register")
    person.sees("Tasks hers")
    assert "hers" in site.ann.ok("zg task list")
