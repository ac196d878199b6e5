"""After any sequence of edits, a cached run prints what an uncached one prints.

The workers stay warm, and all files have the same size and often the same time. `CACHE_SEED` and
`CACHE_STEPS` choose another sequence for the slow case.
"""

import os
import random

import pytest

SEED = int(os.environ.get("CACHE_SEED", "1"))
STEPS = int(os.environ.get("CACHE_STEPS", "15"))

FILES = ["a", "b", "d/a", "d/b", "d/e/a", "f/a", "mod.py", "d/mod.py", "made"]
# A copy does not have these.
OUTER_FILES = ["../beside/a"]

# Each uses paths in another way. Those that write first list a directory that the overlay merges.
SCRIPTS = [
    "cat {path}",
    "test -e {path} && echo yes",
    "test -x {path} && echo yes",
    "test -L {path} && readlink {path}",
    "stat -c %F {path}",
    "echo d/*",
    "touch d/new new; ls . d; wc -c {path}",
    "touch new; ls > /dev/null; cat {path}",
    "find d f -type f | sort | xargs -r cat",
    "echo more >> {path}; cat {path}",
    "mv {path} moved; cat moved",
    "rm {path}; rmdir d/e; ls d",
    'cd "$ZG_INPUT_DIR"; cat {path}',
    "cat a > made; cat made",
]
PROGRAMS = {
    "imports.py": "import sys\nsys.path.append('d')\nimport mod\nprint(mod.A)",
    "walks.py": (
        "import os\nopen('new', 'w').close()\n"
        "for top, _, names in sorted(os.walk('d')):\n"
        "    if '__pycache__' not in top:\n"
        "        print(top, [(it, os.lstat(f'{top}/{it}').st_size) for it in sorted(names)])"
    ),
}


def change(choose, files):
    path = choose.choice(files)
    other = choose.choice(files)
    text = f"A = {choose.randrange(3)}"
    parent = f"mkdir -p $(dirname {path})"
    return choose.choice(
        [
            f"{parent}; rm -rf {path}; echo {text} > {path}",
            f"{parent}; rm -rf {path}; echo {text}0 > {path}",
            f"echo {text} > {path}",
            f"rm -rf {path}",
            f"rm -rf {choose.choice(['d', 'd/e', 'f'])}",
            f"chmod {choose.choice(['+x', '-x', 'g+w'])} {path}",
            f"{parent}; rm -rf {path}; mkdir {path}",
            f"{parent}; ln -sfrn {other} {path}",
            f"mv {path} {other}",
            f"touch -c {path}",
            "zg run --get . --force --shell 'cat b > made'",
            "rm -rf __pycache__ d/__pycache__; python3 -m compileall -q mod.py; sleep 1",
        ]
    )


@pytest.mark.parametrize("steps", [5, pytest.param(STEPS, marks=pytest.mark.slow)])
@pytest.mark.kinds("rootless", slow=["root", "bare"])
@pytest.mark.needs("git")
def test_each_cached_run_equals_the_uncached_one(ann, cluster, steps):
    files = FILES if cluster.missing_capabilities else FILES + OUTER_FILES
    choose = random.Random(SEED)
    ann.write({**PROGRAMS, **{name: "A = 0\n" for name in files if name != "made"}})
    ann.ok("git init -q .; mkdir -p ../beside; zg allow ../beside")

    # The listing of the bytecode's directory is the one difference that is intended.
    scripts = {script.format(path=choose.choice(files)) for script in SCRIPTS * 3}
    scripts |= {f"python3 {name} 2> /dev/null || echo failed" for name in PROGRAMS}
    lines = [f"({script}) 2>&1 | grep -v __pycache__; true" for script in sorted(scripts)]
    ann.write({"../scripts": "\n".join(lines)})
    options = "-k --label --each-line ../scripts -- sh -c 'eval \"$ZG_PARAM_line\"'"

    history = []
    reused = 0
    for _ in range(steps):
        history += [change(choose, files) for _ in range(choose.randint(1, 2))]
        ann.run("; ".join(history[-2:]))

        expected = ann.ok(f"zg run {options}")
        found = ann.ok(f"zg run --cache {options}")
        differing = sorted(set(found.splitlines()) ^ set(expected.splitlines()))
        assert found == expected, "\n".join([f"CACHE_SEED={SEED}", *differing, "after:", *history])
        reused += ann.json("job info last", "job")["reused"]

    assert reused > 0, "nothing was compared"
    print(f"{reused} of {steps * len(lines)} chunks were reused")
