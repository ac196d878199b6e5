"""Uses the dashboard in a real browser, as a person does.

Elements are found by the role and name that a screen reader announces, so a button without a name
fails here, as does every error in the browser's console.

The first two tests expect a cluster without jobs.
"""

import signal

import pytest

from lab import REPOSITORY, require_root

# A graph of three jobs.
MAP = """
name = "map"
job = [
    { name = "split", command = ["true"] },
    { name = "part", command = ["true"], array = "1-4", after = ["split"] },
    { name = "join", command = ["true"], after = ["part"] },
]
"""
MAKE_IMAGE = """set -e
mkdir -p ~/image/root/bin; cd ~/image
cp /bin/busybox root/bin; ln -s busybox root/bin/sh
tar -cf layer.tar -C root .
hash=$(sha256sum layer.tar | cut -d ' ' -f 1)
echo '{"os": "linux", "config": {}, "rootfs": {"diff_ids": ["sha256:'$hash'"]}}' > config.json
echo '[{"Config": "config.json", "Layers": ["layer.tar"]}]' > manifest.json
tar -cf ../image.tar config.json layer.tar manifest.json
"""


@pytest.mark.ci
def test_signs_in(visitor, dev):
    visitor.browser.get(dev.url)
    visitor.find("dialog", "Access token")
    visitor.fill(Token=f"{dev.token[:8]}…")
    visitor.press("button", "Sign in")
    visitor.sees("This is not a token")
    visitor.fill(Token=dev.token)
    visitor.press("button", "Sign in")
    visitor.sees("Workers", "worker2", "No jobs yet")
    # The browser logs the first attempt as refused.
    refused = visitor.complaints()
    assert refused and all("401" in complaint for complaint in refused), refused


@pytest.mark.slow
@pytest.mark.needs("/bin/busybox", "crun")
def test_runs_an_image(person, dev):
    require_root()
    dev.operator.ok(MAKE_IMAGE)

    person.press("link", "Files")
    person.find("field", "Upload files").send_keys(str(dev.operator.home / "image.tar"))
    person.sees("image.tar", "Copy address")
    address = person.browser.find_element("css selector", "[aria-live] code").text

    assert person.texts("nav.places a") == ["Overview", "Jobs", "Nodes", "Files", "Usage"]
    person.browser.execute_script("location.hash = '#/tasks'")
    person.fill(Image=f"file:{address}", Name="hello")
    person.press("button", "Register")
    person.sees("Tasks hello", "ready")
    person.fill(Times="5", Command="sh -c 'echo said $ZG_CHUNK'")
    person.press("button", "Run")
    person.sees("Job 1 hello", "5 finished")

    def chunks():
        return [row for row in person.rows("Results") if "finished" in row and "worker" in row]

    person.until("five results", lambda: len(chunks()) == 5)

    person.press("link", "task 1")
    person.until(
        "finished run",
        lambda: [row.split()[0] for row in person.rows("Runs") if "finished" in row] == ["1"],
    )
    person.fill(New_image="example.invalid/hello")
    person.press("button", "Refresh")
    person.sees("Tasks hello", "ready", "the previous image stays", f"file:{address}")
    person.press("button", "Remove")
    person.press("button", "Remove task")
    person.sees("No images yet")
    person.press("link", "1")

    # The task's view may have reloaded just after the removal.
    assert all("/task/1/" in it and "404" in it for it in person.complaints())


@pytest.mark.ci
def test_submits_a_job_and_follows_its_output(person):
    person.press("link", "Run")
    person.fill(Command="sh -c 'for i in 1 2 3; do echo line $i; sleep 0.3; done'", Name="talk")
    person.press("button", "Submit")
    person.sees("talk", "line 1\nline 2\nline 3", "finished")


@pytest.mark.ci
def test_looks_at_what_a_job_made(person):
    person.press("link", "Run")
    picture = (
        '<svg xmlns="http://www.w3.org/2000/svg" width="40" height="30"><rect width="40" '
        'height="30"/></svg>'
    )
    table = 'name,said\\nalice,"well, yes"\\n'
    person.fill(
        Command=(
            f"sh -c 'echo \"$1\" > picture.svg; printf \"$2\" > table.csv' sh '{picture}' '{table}'"
        )
    )
    person.press("button", "Submit")
    person.sees("finished", "picture.svg", "table.csv")
    width = "return document.querySelector('.gallery img')?.naturalWidth"
    person.until("picture", lambda: person.browser.execute_script(width) == 40)
    person.click("details summary")
    assert person.until("table", lambda: person.rows("table.csv")) == ["alice well, yes"]


def submit_a_job_that_fails_once(person):
    person.press("link", "Run")
    person.click("details summary")
    script = (
        "printf '10%%\\r100%%\\n\\033[31mred\\033[0m\\n'; echo try $ZG_ATTEMPT; "
        "test $ZG_ATTEMPT = 2"
    )
    person.fill(Command=script, Retries="1")
    person.press("button", "Submit")
    person.sees("finished", "\n100%\nred\ntry 2")


@pytest.mark.slow
def test_reads_the_log_of_each_attempt(person):
    submit_a_job_that_fails_once(person)

    def red():
        return [it.text for it in person.browser.find_elements("css selector", "pre .colour1")]

    assert person.until("coloured text", red) == ["red"]
    person.click("select option[value='1']")
    person.sees("\n100%\nred\ntry 1")
    person.fill(Search_the_log="TRY")
    log = person.browser.find_element("css selector", "pre")
    person.until("filtered log", lambda: log.text == "try 1")


@pytest.mark.slow
def test_submits_a_job_again_with_a_change(person):
    submit_a_job_that_fails_once(person)
    person.press("link", "Submit again")
    person.until(
        "the retries", lambda: person.find("field", "Retries").get_attribute("value") == "1"
    )
    command = person.find("field", "Command").get_attribute("value")
    assert command.startswith("printf '") and "$ZG_ATTEMPT" in command, command

    person.find("field", "Run in a shell").click()
    person.fill(
        Command="sh -c 'echo $MODE; exit $ZG_CHUNK'",
        Environment="MODE=fast",
        Other_fields='{"priority": 5',
    )
    person.press("button", "Submit")
    person.sees("This is not JSON")
    person.fill(Other_fields='{"priority": 5}')
    person.sees("zg submit --priority 5 --retries 1 --env MODE=fast -- sh -c")
    person.press("button", "Submit")
    person.sees("fast", "finished")


@pytest.mark.slow
def test_looks_at_a_graph(person, dev):
    dev.operator.write({"map.toml": MAP})
    dev.operator.ok("zg submit --file map.toml")

    person.press("link", "Jobs")
    person.until(
        "finished graph",
        lambda: any(
            "graph of 3 jobs operator finished" in row for row in person.rows("Jobs, newest first")
        ),
    )
    row = next(row for row in person.rows("Jobs, newest first") if "graph of 3 jobs" in row)
    number = int(row.split()[0])
    assert not any("join" in row for row in person.rows("Jobs, newest first"))

    person.find("field", "Search jobs").send_keys("join")
    person.until(
        "job of the graph", lambda: any("join" in row for row in person.rows("Jobs, newest first"))
    )
    person.click("select option[value='failed']")
    person.sees("No matching jobs.")

    person.press("link", "Jobs")
    person.press("link", f"{number}")
    person.sees(f"Graph {number}", "finished")
    assert len(person.rows("Jobs of the graph")) == 3
    lines = person.browser.find_elements("css selector", ".graph .line")
    assert len(lines) == 2
    person.press("link", f"Job {number + 2} part, finished")
    person.sees("Part of graph", "Starts after", f"success of {number + 1}")


@pytest.mark.slow
def test_sees_the_last_minutes_after_a_reload(person):
    person.press("link", "Ziggurat")
    samples = (
        "return document.querySelector('.plot path')?.getAttribute('d').split('H').length ?? 0"
    )
    person.until("plot", lambda: person.browser.execute_script(samples) > 6)

    person.browser.refresh()
    assert person.until("earlier plot", lambda: person.browser.execute_script(samples)) > 6


@pytest.mark.ci
def test_cancels_a_job(person):
    person.press("link", "Run")
    person.fill(Command="sleep 1000", Array="1-40")
    person.press("button", "Submit")
    person.press("button", "Hold")
    person.sees("it is held")
    person.press("button", "Release")
    person.press("button", "Cancel")
    person.press("button", "Cancel job")
    person.sees("40 canceled")


@pytest.mark.ci
def test_opens_every_view(person):
    for name in ["Jobs", "Files"]:
        person.press("link", name)
        person.until(f"view {name}", lambda: person.browser.title == f"{name} · Ziggurat")

    # Nobody uses the ledger, so only the help leads there.
    assert "Ledger" not in person.texts("nav.places a")
    person.browser.find_element("css selector", "body").send_keys("?")
    person.press("link", "ledger")
    assert any("operator" in row for row in person.rows("Accounts"))
    for name in ["Protocols", "Workers for sale", "Agreements", "Reservations"]:
        person.press("link", name)
        person.sees(f"No {name.lower()} yet")

    # The other views are not in the menu. Their modules must at least load.
    names = [path.name for path in (REPOSITORY / "crates/gateway/src/dashboard").glob("*.js")]
    assert "nodes.js" in names
    load = (
        "return Promise.all(arguments[0].map((name) => import(new URL(name, "
        "document.querySelector('script[src]').src))))"
    )
    person.browser.execute_script(f"{load}.then(() => null)", names)


@pytest.mark.ci
def test_sees_that_the_gateway_is_down_and_later_the_result(person, dev):
    person.press("link", "Run")
    with dev.operator.machine.hold() as wait:
        person.fill(Command=f"sh -c '{wait}'", Array="1-2")
        person.press("button", "Submit")
        person.sees("2 running")

        # `zg dev` would restart the gateway at once.
        dev.process.send_signal(signal.SIGSTOP)
        dev.kill("gateway1")
        person.sees("This page may be out of date. The gateway is not responding.")

    dev.process.send_signal(signal.SIGCONT)
    person.sees("2 finished")
    person.until("end of trouble", lambda: "is not responding" not in person.text())
    # The browser logs the connections that have failed meanwhile.
    person.complaints()
