"""Each form of `job:` gives the same files before and after the job's end, and those of `zg get`.

`JOB_INPUT_SEED` chooses other results.
"""

import os
import random

import pytest

SEED = int(os.environ.get("JOB_INPUT_SEED", "1"))

# Each table has four rows. The values are its options, and the directory of the second chunk.
TABLES = {
    "array": ("--array 1-3,10", "02"),
    "parameters": ("--param lr=2,1 --param seed=9,10", "lr=2/seed=10"),
    "sheet": ("--each-row sheet.csv", "sample=s1"),
    "files": ("--each-file 'data/*'", "data/b.csv"),
}

OPTIONAL = [
    "touch empty",
    "mkdir hollow",
    "mkdir -p d/e; echo deep $n > d/e/part",
    "echo tool > tool; chmod +x tool",
    "truncate -s 200K sparse; echo $n >> sparse",
    "echo $n > 'a b.txt'",
]

# Prints a line for each entry below the working directory.
DESCRIBE = (
    r"find . -mindepth 1 \( -type d -printf '%p/\n' -o -type l -printf '%p -> %l\n' "
    r"-o -executable -printf '%p runs\n' -o -exec cksum {} + \) | sort"
)

# The forms that have a name of their own, with the arguments of `zg get` that give the same files.
NAMED = {
    "@:all": "@ all",
    "@.2:two": "@.2 two",
    "@.1-2:some": "@.1-2 some",
    "@.3:none": None,
    "@.finished:finished": "@ finished",
    "@/*/only.*:kept/": "'@/*/only.*' kept",
    "@/*/part:joined": None,
    "@/SECOND:named": "@.2 named",
    "@/SECOND/part:part2": None,
    "@.2/latest": None,
    "@.2/latest:in/": None,
    "@.2/dir": None,
}
IN_WORKING_DIRECTORY = ["@:.", "@.2:.", "@.2/*a*", "@/*/only.*"]


def make_script(choose):
    """The third chunk has no files."""
    cases = []
    for number in [1, 2, 4, 10]:
        cases.append(f"{number}) {'; '.join(choose.sample(OPTIONAL, 3))};;")
    return (
        "n=$1; test $n = 3 && exit; echo part $n > part; echo $n > only.$n\n"
        "mkdir -p d; echo inner $n > d/part; ln -s d/part latest; ln -s d dir\n"
        f"case $n in {' '.join(cases)} esac\n"
    )


def submit_readers(ann, when, jobs):
    for number, (options, forms) in enumerate(jobs):
        inputs = " ".join(f"--input 'job:{form}'" for form in forms)
        ann.ok(
            f"zg submit --name {when}{number} --no-input --input describe {options} {inputs} "
            "-- sh describe"
        )


def read(ann, when, jobs):
    names = [f"{when}{number}" for number in range(len(jobs))]
    return [ann.ok(f"zg wait {name} >&2 && zg logs {name}") for name in names]


@pytest.mark.parametrize(
    "table",
    [
        pytest.param(it, marks=pytest.mark.ci if it == "sheet" else pytest.mark.slow)
        for it in TABLES
    ],
)
@pytest.mark.kinds("rootless", slow=["bare"])
def test_each_form_gives_the_same_files_before_and_after_the_end(ann, table):
    options, second = TABLES[table]
    ann.write(
        {
            "make.sh": make_script(random.Random(f"{SEED} {table}")),
            "describe": DESCRIBE,
            "sheet.csv": "sample,note\ns2,a\ns1,b\ns4,c\ns3,d\n",
            **{f"data/{name}.csv": "" for name in "abcd"},
        }
    )
    ann.ok(f"zg submit --hold --name maker {options} -- sh make.sh {{#}}")
    ann.ok("zg submit --hold --name idle -- true")

    def fill(text):
        return text.replace("@", "maker").replace("SECOND", second)

    jobs = [
        ("", [*map(fill, NAMED), "idle"]),
        ("", ["maker.{#}:own", "maker.2/part:part.{#}"]),
        *(("", [fill(form)]) for form in IN_WORKING_DIRECTORY),
    ]
    submit_readers(ann, "before", jobs)
    ann.ok("zg job release maker && zg job release idle && zg wait maker && zg wait idle")
    submit_readers(ann, "after", jobs)
    found = read(ann, "before", jobs)
    assert found == read(ann, "after", jobs)

    gets = " && ".join(f"zg get {fill(it)} >&2" for it in NAMED.values() if it)
    expected = ann.ok(
        f"mkdir got && cd got && cp ../describe . && {gets} && mkdir none idle in dir && "
        "zg job cat maker/part > joined && cp two/part part2 && cp -r two/d/. dir && "
        "cp two/latest latest && cp two/latest in && sh describe"
    )
    # `zg get` makes no directory for a chunk without files.
    extra = set(found[0].splitlines()) - set(expected.splitlines())
    assert set(expected.splitlines()) <= set(found[0].splitlines())
    assert sorted(line.split("/")[1] for line in extra) == ["all", "finished"]
    assert all(line.endswith("/") for line in extra)


@pytest.mark.slow
def test_only_the_selected_chunks_have_to_finish(ann):
    ann.ok("zg submit --hold --name maker --array 1-3 --shell 'echo {#} > part; test {#} != 2'")
    ann.write({"describe": "cat all"})
    jobs = [("", [f"maker.{chunks}/part:all"]) for chunks in ["3", "1,3", "finished"]]

    submit_readers(ann, "before", jobs)
    ann.ok("zg submit --name needy --input job:maker.1-2 -- true")
    ann.ok("zg submit --name careless --after any:maker --input job:maker -- true")
    ann.ok("zg job release maker; zg wait maker || true")
    submit_readers(ann, "after", jobs)
    assert read(ann, "before", jobs) == read(ann, "after", jobs) == ["3\n", "1\n3\n", "1\n3\n"]

    ann.fails("zg wait needy", "aborted")
    ann.fails("zg wait careless", "only 2 of its 3 chunks")
    ann.fails("zg run --input job:maker.1-2 -- true", "1 failed chunk")


@pytest.mark.slow
def test_cells_select_results_literally_and_inputs_do_not_replace_each_other(ann):
    ann.write({"sheet.csv": "sample,chunk\na*,2\nab,1\n"})
    ann.ok("zg run --name maker --each-row sheet.csv --shell 'echo {#} > a\\*; echo b{#} > ab'")

    ann.ok("zg run -k --input 'job:maker.{#}/{sample}' -- cat {sample}", "1\nb2\n")
    ann.ok("zg run -k --each-row sheet.csv --input 'job:maker.{chunk}/ab' -- cat ab", "b2\nb1\n")
    ann.ok("zg run -k -I N --input job:maker.N/ab:cN --shell 'cat c[12]'", "b1\nb2\n")
    ann.fails("zg run --param x=a --input 'job:{x}/ab' -- true", "cannot have a placeholder")
    ann.fails("zg run --input job:maker.1:. --input job:maker.2/ab -- true", "'ab'")


@pytest.mark.slow
def test_a_cell_cannot_name_a_reserved_destination(ann):
    ann.ok("zg run --name maker --shell 'echo 1 > part'")

    ann.ok("zg run --param to=a/b --input 'job:maker/part:{to}' -- cat {to}", "1\n")
    ann.fails("zg run --param to=.zg/stdin --input 'job:maker/part:{to}' -- true", "reserved")


@pytest.mark.slow
def test_each_chunk_selects_its_own_results_of_an_ended_job(ann):
    ann.ok("zg run --name maker --param s=a,b,c --shell 'echo {s} > n'")
    ann.write({"sheet.csv": "s,chunks\n" + "".join(f"b{n},{1 + n % 2}-3\n" for n in range(20))})

    inputs = "--input 'job:maker/s={s}/n:own' --input 'job:maker.1-2/*/n:{s}'"
    line = f"zg run -k --param s=c,a,b --param k=1,2,3,4 {inputs} -- cat own {{s}}"
    ann.ok(line, "".join(f"{s}\na\nb\n" * 4 for s in "cab"))
    line = "zg run -k --each-row sheet.csv --input 'job:maker.{chunks}/*/n:all' -- cat all"
    ann.ok(line, "a\nb\nc\nb\nc\n" * 10)


@pytest.mark.slow
@pytest.mark.kinds("rootless", slow=["bare"])
def test_a_large_table_names_results_that_are_listed_on_demand(ann):
    rows = "".join(f"sample-with-a-long-name-{number}\n" for number in range(600))
    ann.write({"sheet.csv": f"s\n{rows}"})
    ann.ok("zg submit --name maker --each-row sheet.csv --param k=a,b --shell 'echo {#} > n'")

    script = "ls maker | wc -l; cat maker/s=*-599/k=b/n; cat maker/*/*/n | sort -u | wc -l"
    ann.ok(f"zg run --input job:maker --shell '{script}'", "600\n1200\n1200\n")
    ann.ok("zg run --input 'job:maker/*/n' --shell 'sort -cn n && wc -l < n'", "1200\n")
    ann.ok("zg submit --store-only --input 'job:maker/s=*-0/k=b/n' -- cat n > job.json")
    ann.ok("zg run --file job.json", "2\n")
