"""What a job inherits from the user's shell, and what it gets from its worker instead."""

import json

import pytest

from lab import until

pytestmark = pytest.mark.ci

QUESTION = "[all, none, or the names to send]"


def test_a_variable_that_looks_secret_is_neither_sent_nor_dropped_without_an_answer(ann):
    run = "zg -q run -- sh -c 'echo $SORT_KEY,$SSHPASS,$NEW_TOKEN'"
    ann.variables |= {"SORT_KEY": "date", "SSHPASS": "sesame"}

    ann.fails(run, "look secret", "SORT_KEY, SSHPASS", "zg allow --env '*' --hide")
    ann.ok(f"ZG_SECRET_ENV=hide {run}", ",,\n")
    ann.ok(f"ZG_SECRET_ENV=send {run}", "date,sesame,\n")
    ann.ok("zg run --env-all -- printenv SSHPASS", "sesame\n")

    code, screen = ann.reply(run, QUESTION, "SORT_KEY")
    assert code == 0 and "date,," in screen, screen
    ann.ok(run, "date,,\n")

    ann.fails(f"NEW_TOKEN=t {run}", "get them: NEW_TOKEN.")
    ann.ok("zg allow --env '*' --hide")
    ann.ok(f"NEW_TOKEN=t {run}", "date,,\n")
    ann.notes("NEW_TOKEN=t zg run -- true", "look secret: NEW_TOKEN.")

    ann.ok("zg allow --env LAB --hide")
    ann.ok("LAB=1 LR=2 zg run -- sh -c 'echo $LAB,$LR'", ",2\n")
    ann.fails("zg allow --env MKL_NUM_THREADS", "do not inherit", "--env MKL_NUM_THREADS")


def test_inherited_values_are_in_no_listing_and_on_no_disk(ann, cluster):
    # The test's own logs must not contain the values either.
    ann.profile = "export HIDDEN=$(echo esuom-ytxis-dna | rev); "
    check = "sh -c 'test $(echo $HIDDEN | rev) = esuom-ytxis-dna'"
    ann.ok(f"zg run --env TYPED=and-sixty-cats-{{#}} -- {check}")

    spec = ann.json("job info last", "job")["spec"]
    assert "HIDDEN" in spec["inherited"]["env"] and "HIDDEN" not in spec["env"]
    assert spec["env"]["TYPED"] == "and-sixty-cats-{#}"
    for home in [cluster.operator, *(worker.owner for worker in cluster.workers)]:
        home.ok("ls -d /var/lib/ziggurat/* ~/.local/state/ziggurat/* | grep -q .")
        search = "grep -rlsE 'and-sixty-(mouse|cats)' /var/lib/ziggurat ~/.local/state/ziggurat"
        assert home.run(search).output == ""

    ann.profile = ""
    ann.write({"job.json": json.dumps(spec)})
    ann.ok("zg run --file job.json")
    ann.ok("zg job resubmit last --wait")


def test_a_job_gets_the_umask_and_the_stack_limit_but_the_cache_ignores_them(ann):
    ann.profile = "umask 077; ulimit -Ss 16384; "
    ann.ok("zg run --get . --shell 'ulimit -s; echo x > private'", "16384\n")
    ann.ok("stat -c %a private", "600\n")

    cached = "zg run --cache --no-input -- date +%s%N"
    first = ann.ok(cached)
    ann.profile = ""
    ann.ok(cached, first)


def test_a_worker_gives_its_proxies_to_the_jobs_of_its_own_account(start_cluster):
    cluster = start_cluster(workers=0)
    worker = cluster.add_machine("worker")
    cluster.join(worker, https_proxy="http://site", ROCR_VISIBLE_DEVICES="1")

    run = "zg run --no-input -- sh -c 'echo $https_proxy,$ROCR_VISIBLE_DEVICES'"
    cluster.operator.ok(f"https_proxy=http://mine {run}", "http://site,1\n")
    cluster.login("ann").ok(run, ",\n")


def test_a_cluster_on_this_computer_asks_nothing_and_keeps_the_job_there(start_cluster):
    cluster = start_cluster(workers=0)
    owner = cluster.operator
    owner.variables["HF_TOKEN"] = "sesame"
    owner.ok("zg submit --name kept --no-input -- printenv HF_TOKEN")

    cluster.join(cluster.add_machine("worker"))
    until("it is explained", lambda: "zg allow --env" in owner.ok("zg explain kept"))
    owner.fails("zg run -- true", "look secret")

    owner.ok("zg allow --env HF_TOKEN")
    owner.ok("zg wait kept && zg logs kept", "sesame\n")


def test_zg_up_asks_in_a_terminal_and_succeeds_without_one(start_site):
    ann = start_site(1).ann
    ann.variables["HF_TOKEN"] = "sesame"
    ann.ok("zg up > /dev/null && zg run -- printenv HF_TOKEN", "sesame\n")

    ann.ok("zg up h1")
    ann.fails("zg run -- true", "look secret")
    code, screen = ann.reply("zg up", QUESTION, "all")
    assert code == 0, screen
    ann.ok("zg run -- printenv HF_TOKEN", "sesame\n")
