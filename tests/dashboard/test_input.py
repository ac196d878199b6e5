"""Forms and filters use what was typed, or say which part is wrong. The figures are true."""

import pytest

ROWS = [
    {"lr": "0.1", "seed": "9223372036854775809", "loss": 1 / 3, "seconds": 0.5, "opt": "adam"},
    {"lr": "1e-3", "seed": "9223372036854775808", "loss": "Infinity", "seconds": 0.1, "opt": "a=b"},
    {"lr": "0.01", "seed": "7", "loss": None, "seconds": None, "opt": "None"},
    {"lr": "0.10", "seed": "-7", "loss": "NaN", "seconds": 2, "opt": "5"},
]
# The positions of the rows that each filter selects, or a part of its error.
FILTERS = {
    "lr!=0.1": [1, 2],
    "lr==0.1": [0, 3],
    " lr = 0.1  adam ": [0],
    "LR<=1e-2": [1, 2],
    "Duration>0.4": [0, 3],
    "seed=9223372036854775809": [0],
    "seed<9223372036854775809": [1, 2, 3],
    "Duration>400ms": [0, 3],
    "loss=0.333333": [0],
    "opt=ADAM": [0],
    "loss>0": [0, 1],
    "loss=NaN": [3],
    "opt!=None": [0, 1, 3],
    "opt=a=b": [1],
    '"a=b"': [1],
    "loss<0,5": "“0,5” is not a number",
    "lr!=0,1": "“0,1” is not a number",
    "lr=>0.1": "“>0.1” is not a number",
    "Duration>4y": "“4y” is not a number",
    "los<1": "no column “los”",
    "lr<": "“lr<” needs a value",
    "adam 'no end": "not closed",
    "<1": "“<1” names no column",
}
SELECT = """
    const [rows, filters] = arguments;
    const titleOf = (name) => (name === 'seconds' ? 'Duration' : name);
    const units = new Map([['ms', 0.001]]);
    const column = (name) => ({ name, title: titleOf(name), units, value: (row) => row[name] });
    return import('./dashboard/filter.js').then(({ parseFilter }) => filters.map((filter) => {
        try {
            const terms = parseFilter(filter, Object.keys(rows[0]).map(column), rows);
            return [...rows.keys()].filter((at) => terms.every(({ test }) => test(rows[at])));
        } catch (error) {
            return error.message;
        }
    }));
"""
LOSS = """--shell 'echo "{\\"loss\\": $((7000 - ZG_CHUNK))}"'"""


def newest(dev):
    return dev.operator.json("job info last", "job")


def first_chunk(person):
    return person.texts(".sortable tbody td:first-child")[:1]


@pytest.mark.ci
def test_a_filter_selects_the_right_rows_or_names_its_wrong_part(person):
    answers = person.browser.execute_script(SELECT, ROWS, list(FILTERS))
    for (text, expected), answer in zip(FILTERS.items(), answers, strict=True):
        assert expected in answer if isinstance(expected, str) else answer == expected, text


@pytest.mark.ci
def test_the_form_names_each_wrong_field(person, dev):
    person.press("link", "Run")
    person.click("details summary")
    person.fill(Command="echo $MODE $ZG_CHUNK", Array="7")
    for field, wrong, message, right in [
        ("Retries", "three", "retries: 'three' is not a number", "1"),
        ("Environment", "MODE good", "'MODE good' has no value", "MODE=good"),
        ("Environment", "export MODE=good", "“export MODE” has a space", "MODE=good"),
        ("Other_fields", "[5]", "Write a JSON object", ""),
        ("Other_fields", '{"retries": 2}', "“retries” is also set above", ""),
    ]:
        person.fill(**{field: wrong})
        person.press("button", "Submit")
        person.sees(message)
        assert person.browser.switch_to.active_element.get_attribute("value") == wrong
        person.fill(**{field: right})

    person.press("button", "Submit")
    person.sees("\ngood 7", "finished")
    assert all(" 400 " in it for it in person.complaints())


@pytest.mark.ci
def test_changes_a_parameter_of_a_sweep(person, dev):
    dev.operator.write({"names": "a\nb c\n"})
    script = "echo {lr} {line} $(cat names $ZG_INPUT_DIR/more)"
    sweep = f"--param lr=0.1,0.01 --each-line names -j 2 --shell '{script}'"
    dev.operator.ok(f"zg submit --wait {sweep}")
    person.go(f"run?again={newest(dev)['number']}")
    assert person.find("field", "lr").get_attribute("value") == "0.1,0.01"

    person.fill(lr="1,2,")
    person.press("button", "Submit")
    person.sees("ends with a comma")
    assert person.browser.switch_to.active_element.accessible_name == "lr"
    assert person.find("field", "Input files").get_attribute("value") == ""
    file = dev.operator.ok("echo d > d && zg file put d && rm d").split()[0]
    person.fill(lr="1-3", Input_files=f"{file}:more")
    person.press("button", "Submit")
    person.sees("6 finished")
    assert dev.operator.ok("zg logs last.6").strip() == "3 b c a b c d"
    assert all(" 400 " in it for it in person.complaints())


@pytest.mark.ci
def test_changes_a_row_of_a_sheet_and_adds_a_pipe(person, dev):
    dev.operator.write({"rows.csv": 'dose,note\n1,"a, b"\n'})
    dev.operator.ok("zg submit --wait --each-row rows.csv -- echo {dose} {note}")
    person.go(f"run?again={newest(dev)['number']}")
    person.find("field", "dose, note").send_keys("\n1.10 'c d'")
    person.find("field", "Run in a shell").click()
    person.find("field", "Command").send_keys(" | tr a-z A-Z")
    person.press("button", "Submit")
    person.sees("2 finished", "1 A, B", "1.10 C D")


@pytest.mark.ci
def test_runs_failed_chunks_once_and_estimates_without_the_kept_ones(person, dev):
    from selenium.webdriver import ActionChains

    # The last two chunks fail at first, and wait in the next job.
    script = "test $ZG_CHUNK -le 38 || { test -e /var/lib/hold && cat /var/lib/hold; }"
    dev.operator.fails(f"zg submit --wait --no-input --array 1-40 --shell '{script}'")
    number = newest(dev)["number"]
    person.go(f"jobs/{number}")
    button = person.find("button", "Run failed chunks again")

    with dev.operator.machine.hold():
        ActionChains(person.browser).double_click(button).perform()
        person.sees(f"Job {number + 1}", "38 finished", "2 running")
        assert "Estimated" not in person.text()
    person.sees("40 finished")
    assert newest(dev)["number"] == number + 1


@pytest.mark.ci
def test_estimates_from_the_duration_of_the_chunks_that_have_run(person, dev):
    with dev.operator.machine.hold() as wait:
        script = f"test $ZG_CHUNK = 1 && sleep 1 || {wait}"
        number = dev.operator.ok(f"zg -q submit --no-input --array 1-4 -j 1 --shell '{script}'")
        person.go(f"jobs/{number.strip()}")
        person.sees("2 waiting", "1 finished", "Estimated time left")
        shown = float(person.texts(".counts .quiet")[0].split()[-2])

    first = dev.operator.json(f"table {number.strip()}", "rows")[0]
    assert shown == pytest.approx(2.5 * first["seconds"], rel=0.1)


@pytest.mark.ci
def test_sorts_from_the_first_row_and_keeps_the_view_of_the_table(person, dev):
    number = dev.operator.ok(f"zg -q submit --hold --no-input --array 1-300 {LOSS}").strip()
    person.go(f"jobs/{number}?sort=loss")
    person.sees("no chunk has “loss” so far")
    assert "Duration" not in person.texts("th") and "µs" not in person.text()
    dev.operator.ok(f"zg job release {number}")
    person.until("best row", lambda: first_chunk(person) == ["300"])

    person.go(f"jobs/{number}?offset=290")
    person.until("later rows", lambda: first_chunk(person) == ["291"])
    person.press("button", "loss")
    person.until("best row", lambda: first_chunk(person) == ["300"])

    person.fill(Filter_chunks="node=worker9")
    person.sees("No chunk matches “node=worker9”")
    person.fill(Filter_chunks="exit_code=0 chunk<=250")
    person.click(".pages button")
    person.click("#chunk-100 a")
    person.sees("chunk 100")
    person.click("h1 a")
    person.sees("250 of 300 chunks")
    assert (first_chunk(person), len(person.texts(".sortable tbody tr"))) == (["250"], 200)
    assert person.browser.execute_script("return document.querySelector('.sortable').scrollTop")
    assert all("sort=loss" in it and " 400 " in it for it in person.complaints())


@pytest.mark.ci
def test_a_preview_stays_open_and_directories_are_no_files(person, dev):
    dev.operator.ok("zg submit --wait --no-input --shell 'mkdir sub; echo seen > sub/a.txt'")
    person.go(f"jobs/{newest(dev)['number']}")
    person.click(".outputs summary")
    person.until("preview", lambda: person.texts(".outputs pre") == ["seen"])
    person.press("button", "stderr")
    assert person.texts(".outputs pre") == ["seen"]
    assert person.texts(".outputs li") == ["sub/a.txt 5 bytes"]

    person.browser.find_element("css selector", "#skip").send_keys("\n")
    assert person.browser.switch_to.active_element.tag_name == "main"
    assert person.texts(".outputs pre") == ["seen"]
