"""Two accounts use one browser, with several tabs."""

import pytest

from lab import Person

PRIVATE = "BOBPRIVATE"
# Includes hidden elements, the title, and what the browser has stored.
EVERYTHING = (
    "return document.documentElement.outerHTML + JSON.stringify([localStorage, sessionStorage])"
)


@pytest.fixture(scope="module")
def people(dev):
    machine = dev.operator.machine
    return {name: dev.login(name, machine.shell(name, kind=Person)) for name in ("ann", "bob")}


@pytest.fixture(scope="module")
def job(people):
    return int(people["bob"].ok(f"zg -q submit --wait --name {PRIVATE} -- echo {PRIVATE} 1"))


@pytest.fixture
def browser(visitor):
    yield visitor.browser
    assert all(" 401 " in it or " 404 " in it for it in visitor.complaints())


def token_of(person, options=""):
    return person.ok(f"zg token add {options}").strip()


def is_cleared(visitor, reason):
    visitor.sees("Access token", reason)
    assert PRIVATE not in visitor.browser.execute_script(EVERYTHING)
    assert "not responding" not in visitor.text()


@pytest.mark.ci
def test_signing_out_ends_the_session_in_every_tab(visitor, browser, dev, people, job):
    token = token_of(people["bob"])
    visitor.sign_in(dev.url, token, "bob")
    first = browser.current_window_handle

    with visitor.another("tab", f"{dev.url}/#/run") as second:
        visitor.fill(Command=f"echo {PRIVATE} 2")
        visitor.press("button", "Submit")
        visitor.sees(f"\n{PRIVATE} 2", "finished")
        assert token not in browser.execute_script(EVERYTHING)

        browser.switch_to.window(first)
        visitor.press("button", "Sign out")
        is_cleared(visitor, "You have signed out.")
        browser.switch_to.window(second)
        is_cleared(visitor, "You have signed out in another tab.")
        browser.refresh()
        is_cleared(visitor, "")
        status = "return fetch('api/v1/jobs').then((it) => it.status)"
        assert browser.execute_script(status) == 401

        visitor.fill(Token=token_of(people["ann"]))
        visitor.press("button", "Sign in")
        visitor.sees("Sign out", "no job")
        assert visitor.texts("#caller") == ["ann"]
        assert PRIVATE not in browser.execute_script(EVERYTHING)

    is_cleared(visitor, "Another tab has signed in.")


@pytest.mark.ci
def test_a_page_is_cleared_when_another_account_signs_in(visitor, browser, dev, people, job):
    visitor.sign_in(dev.url, token_of(people["bob"]), "bob")
    visitor.go(f"jobs/{job}")
    visitor.sees(f"\n{PRIVATE} 1")

    with visitor.another("tab", f"{dev.url}/#token={token_of(people['ann'])}"):
        visitor.until("ann", lambda: visitor.texts("#caller") == ["ann"])

    is_cleared(visitor, "Another tab has signed in.")
    visitor.press("button", "Use the other tab’s session")
    visitor.until("ann", lambda: visitor.texts("#caller") == ["ann"])


@pytest.mark.ci
def test_a_page_is_cleared_when_its_token_is_removed(visitor, browser, dev, people, job):
    bob = people["bob"]
    visitor.sign_in(dev.url, token_of(bob, "--note brief"), "bob")
    visitor.go(f"jobs/{job}")
    visitor.sees(f"\n{PRIVATE} 1")

    (key,) = [it["key"] for it in bob.json("token list", "tokens") if it["note"] == "brief"]
    bob.ok(f"zg token remove -- '{key}'")
    is_cleared(visitor, "This token is unknown, has expired or was revoked.")


@pytest.mark.ci
def test_the_operator_is_told_whose_job_she_submits_again(person, job):
    person.go(f"run?again={job}")
    person.sees("The new job belongs to bob")
    person.fill(Name="changed")
    person.press("button", "Submit")
    person.sees("changed", "finished", "Owner\nbob")
