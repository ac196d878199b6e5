"""What operators, sellers and buyers leave in a cluster: a service, and rows in every table of the
ledger. Ann buys from Bob.
"""

import hashlib
import re
import struct
from pathlib import Path

from lab import CommandFailed, until
from lab.cluster import hand_over, log_in

SERVICE = Path(__file__).with_name("service.c")
MAKE_IMAGE = """set -e; cd ~/image
cc -Os -s -static -nostartfiles -fno-stack-protector service.c -o service
tar -cf layer.tar service
hash=$(sha256sum layer.tar | cut -d ' ' -f 1)
echo '{"os": "linux", "config": {"Cmd": ["/service"]},
       "rootfs": {"diff_ids": ["sha256:'$hash'"]}}' > config.json
echo '[{"Config": "config.json", "Layers": ["layer.tar"]}]' > manifest.json
tar -cf ../service.tar config.json layer.tar manifest.json; rm -r ~/image
"""
PRICE = "'1 ZIG/cpu-hour'"
# The 64 buckets of a shard. Bucket 5 has one row: the packed names `bob` and `ann`, and 300 µs.
SHARD_120 = bytes(4 * 5) + struct.pack("<IQQQ", 1, 0x3D0E << 48, 0x34E6 << 48, 300) + bytes(4 * 58)

EXACT_QUERIES = [
    "store list",
    "project list",
    "task list",
    "ledger statement cid",
    "ledger account list",
    "ledger account grants ann",
]
CHANGING_QUERIES = [
    "cluster pool",
    "budget list",
    "service list",
    "task result list",
    "ledger market workers",
    "ledger market agreements",
    "ledger protocol list",
    "ledger contract workers",
    "ledger contract shards",
    "ledger reservation list",
]


def begin(cluster, ann):
    """Returns the processes of Bob's workers, by their machines."""
    _administer(cluster, ann)
    workers = _offer_workers(cluster)
    _rent_worker(cluster, ann)
    _archive_work(cluster.operator, ann)
    _fund_project(ann)
    _run_task(cluster.operator)

    ann.write({"../image/service.c": SERVICE.read_text()})
    ann.ok(MAKE_IMAGE)
    ann.ok("zg service run --image ~/service.tar --port 80 --for 30d --node bob/w1")
    expect_service(ann)
    return workers


def _administer(cluster, ann):
    operator = cluster.operator
    operator.ok("zg ledger account issue ann '2000 ZIG'")
    operator.ok("zg user quota ann --cpus 30")
    operator.ok("zg budget set ann 1000 cpu-hours")
    operator.ok("zg cluster pool matlab=2")
    operator.ok("zg ledger market set-check -- printenv CHECK_SEED")

    for name in ["cid", "dan"]:
        cluster.login(name)
    operator.ok("zg ledger account issue dan '7 ZIG' && zg user remove dan --to cid")

    keys = "aws_access_key_id=worthless\naws_secret_access_key=worthless\n"
    ann.write({"../.aws/credentials": f"[default]\n{keys}"})
    ann.ok("zg store add s3://lab && zg token add --for never && zg job share files cid")
    ann.ok("zg submit --name gang --hold --nodes 2 --wait-for-workers -- true")
    ann.ok("zg submit --name licensed --hold --resource matlab=1 --preemptible -- true")


def _offer_workers(cluster):
    workers = {}
    for name in ["w1", "w2"]:
        machine = cluster.add_machine(name)
        machine.owner = machine.root
        if workers:
            (first,) = workers
            first.root.ok("zg key add")
            machine.root.ok(f"zg login {hand_over('bob', first.root, machine.root)}")
        else:
            log_in(cluster.operator, machine.root, "bob")
        machine.root.ok("zg invite worker")
        workers[machine] = cluster.start_worker(machine, "--cpus 2")
        machine.root.ok(f"zg node offer {name} --price {PRICE} --app-type {name}")
    return workers


def _rent_worker(cluster, ann):
    """Leaves one agreement that has ended with a verdict, and one that is open."""
    buy = "zg ledger market buy 3600 '50 ZIG' --app-type w2"
    address = re.search(r"0x[0-9a-f]{40}", ann.ok(buy)).group()
    ann.ok(f"zg run --name rented --agreement {address} -- factor 91", "91: 7 13\n")
    until("the worker is free again", lambda: ann.ok(buy), ignoring=CommandFailed)


def _fund_project(ann):
    ann.ok(f"zg project add primes && zg project fund primes '50 ZIG' --pay {PRICE}")
    ann.ok("zg project admit primes bob/w1 --cpus 1")
    ann.ok("zg run --name paid --project primes --node bob/w1 -- factor 10", "10: 2 5\n")

    # The time of its chunks waits in a table of its own until the next payment.
    ann.ok("zg submit --name metered --project primes --node bob/w1 --array 1-9999 -- sleep 1")
    until("a chunk has finished", lambda: "finished" in ann.ok("zg chunk list metered.1"))


def _archive_work(operator, ann):
    """Records a job by hand, and moves it to a file as masters do with the rows of a long shard."""
    ann.ok(f"zg ledger protocol add Archive '5 ZIG' --pay {PRICE}")
    operator.ok("zg ledger contract add-worker bob ann --node w1")
    operator.ok("zg ledger contract add-job ann bob 300")

    (operator.home / "shard").write_bytes(SHARD_120)
    digest = hashlib.sha256(SHARD_120).hexdigest()
    operator.ok(f"zg ledger contract push-cold 120 $(zg -q file put shard) {digest}")


def _run_task(operator):
    operator.write({"hello.sh": "#!/bin/sh\necho hello from run $ZG_CHUNK\n"})
    operator.ok("zg task add --name hello file:$(zg -q file put hello.sh)")
    until("the task is imported", lambda: "READY" in operator.ok("zg task info 1"))
    operator.ok("zg task run 1 --times 2 --idempotency-key first && zg wait last")


def expect_service(ann):
    def is_served():
        (address,) = re.findall(r"(\d+\.\d+\.\d+\.\d+):(\d+)", ann.ok("zg service list"))
        return ann.ok(f"cat < /dev/tcp/{'/'.join(address)}") == "served\n"

    until("the service answers", is_served, ignoring=(CommandFailed, ValueError))


def resume(operator, ann):
    """Uses what `begin` has left in the ledger. This needs none of Bob's workers."""
    operator.ok("zg task run 1 && zg wait last")
    operator.ok("zg logs last", "hello from run 0\n")

    shards = ann.json("ledger contract shards", "shards")["shards"]
    (file,) = [segment["shard_uri"] for shard in shards for segment in shard["segments"]]
    operator.ok(f"zg file cat {file} | zg ledger contract load-cold 120 {file} -")

    ann.ok("zg project fund primes '1 ZIG'")
    ann.ok("zg ledger account transfer cid '1 ZIG'")
    assert "8.0000 ZIG" in operator.ok("zg ledger statement cid")

    assert "only hashes" not in operator.ok("zg ledger audit --accept-restore")
