"""What a user leaves in a cluster, and how she continues with it in a later release.

`begin` runs with the `zg` of each release, and `resume` must work on the record of each.
Several programs print the time, so equal output shows that a result was kept, not computed again.
"""

from lab import CommandFailed, until

FILES = {
    "data/north": "cold\n",
    "data/R D": "with a space\n",
    "sites.csv": "site\nnorth\n",
    "make.sh": r"""#!/bin/bash
mkdir -p deep/er; : > empty; echo "$1" > 'deep/er/größe 1.txt'; ln -s empty link
printf '#!/bin/sh\n' > tool; chmod +x tool
printf "$(printf '\\%o' {0..255})" | tee bytes
for part in 1 2 3; do yes $part | head -c 400000; done > blocks
echo "made $1" >&2
""",
    "time.sh": "#!/bin/sh\ncat data/north; date +%s%N | tee time\n",
    "train.sh": """#!/bin/sh
if [ -e epoch ]; then exec echo "continued after epoch $(cat epoch)"; fi
echo 7 > epoch
until [ $ZG_CHUNK = 1 -a -e /opt/end ]; do sleep 0.2; done
echo "finished in attempt $ZG_ATTEMPT"
""",
    "pipeline.toml": """name = "stages"

[[job]]
name = "measure"
each_row = "sites.csv"
shell = "echo {site} $(date +%s%N) > time"

[[job]]
name = "report"
input = ["job:measure"]
shell = "cat measure/*/time | tee report"
""",
}
# It fails for the two sites that have no data yet.
SWEEP = (
    "zg run --name sweep --keep-order --param 'site=north,R D,south,east' "
    "--shell 'cat data/{site} && date +%s%N | tee time'"
)
CACHED_SCRIPT = "zg run --name script --cache -- ./time.sh"
CACHED_SHELL = "zg run --name shell --cache --shell 'cat data/north; date +%s%N | tee time'"
PIPELINE = "zg run --file pipeline.toml"

EXACT_QUERIES = ["secret list"]
CHANGING_QUERIES = ["status", "node list", "job list --all", "usage"]


def begin(ann):
    """Leaves ended, failed, held and running jobs, with a secret and a download."""
    ann.write(FILES)
    ann.ok("zg run --name files --tag kind=files --param site=north,south -- ./make.sh {site}")
    ann.ok("zg get files ~/downloaded")
    ann.fails(SWEEP, "data/south", "data/east")
    ann.ok(CACHED_SCRIPT)
    ann.ok(CACHED_SHELL)
    ann.ok(PIPELINE)

    ann.ok("printf sesame | zg secret set WORD")
    ann.ok(
        "zg submit --name held --hold --time-limit 1h --secret WORD --input job:files "
        "--shell 'echo $WORD; cat data/north files/site=south/deep/er/*'"
    )
    ann.ok("zg submit --name after --after ok:held --array 1-3 -- printenv ZG_CHUNK")
    ann.ok("zg cancel after.2")

    ann.ok("zg submit --name training --array 1-2 --checkpoint=1s -- ./train.sh")
    for chunk in [1, 2]:
        saved = f"zg job cat training.{chunk}/epoch"
        until("it has saved", lambda: ann.ok(saved) == "7\n", ignoring=CommandFailed)


def finish_running_chunks(ann, workers):
    """Lets chunk 1 finish, and moves chunk 2 to a new attempt. Neither was interrupted so far."""
    ann.ok("zg job requeue training.2")
    for worker in workers:
        worker.root.ok("touch /opt/end")

    ann.ok("zg wait training")
    ann.ok("zg logs training.1", "finished in attempt 1\n")


def resume(ann, has_all_reads=False):
    """Uses everything that `begin` has left."""
    ann.ok("zg wait training")
    ann.ok("zg logs training.2", "continued after epoch 7\n")

    ann.ok("zg get files ~/downloaded")
    ann.ok("zg get files ~/code --inputs")
    ann.ok("cat ~/code/make.sh", FILES["make.sh"])
    ann.ok("zg job resubmit files && zg wait last && zg get last ~/again")
    ann.ok("diff -r --exclude=.zg ~/downloaded ~/again")

    for name, line in [("script", CACHED_SCRIPT), ("shell", CACHED_SHELL)]:
        # 0.3.0 has not recorded reads of /usr/local, so its results are computed once more.
        ann.ok(line, ann.ok(f"zg logs {name}" if has_all_reads else line))

    # The held job sees the files of its submission.
    ann.write({"data/north": "changed\n"})
    ann.ok("zg job release held && zg wait held")
    ann.ok("zg logs held", "sesame\ncold\nsouth\n")
    ann.write({"data/north": FILES["data/north"]})
    ann.run("zg wait after")
    ann.ok("zg logs after.1,3", "1\n3\n")
    ann.ok("zg run --secret WORD -- printenv WORD", "sesame\n")

    north = ann.ok("zg job cat report/report")
    ann.write({"sites.csv": "site\nnorth\nsouth\n"})
    report = ann.ok(f"{PIPELINE} --resume")
    assert report.startswith(f"{north}south "), report
    ann.write({"sites.csv": FILES["sites.csv"]})

    finished = ann.ok("zg logs --stdout sweep.1-2")
    ann.write({"data/south": "warm\n", "data/east": "dry\n"})
    resumed = ann.ok(SWEEP.replace("zg run", "zg run --resume"))
    assert resumed.startswith(finished) and resumed.splitlines()[4::2] == ["warm", "dry"]
