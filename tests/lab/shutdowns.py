"""Stops a worker from outside, with programs that answer SIGTERM by exiting with code 0.

The programs never end by themselves, so each chunk that finishes is a half result.
"""

import time

from .shell import until

CHUNKS = 10
ARRAY = f"""zg submit --name trapping --no-input --array 1-{CHUNKS} --cpus 0.1 --mem 20M \
    --crash-limit 100 --shell "trap 'exit 0' TERM; sleep 100000 & wait"
"""
# A signaled process then reacts before the next one is signaled, which is the worst case.
PREFER = "pgrep -u {user} -f '^zg-worker slot|^[^ ]*sh .*trap' | xargs -n1 chrt --fifo --pid 1"


def check_no_half_results(client, root, user, start, stops):
    """For each line of `stops`, calls `start` to get a worker of `user`, and runs it as root."""

    def count_programs():
        return int(root.run(f"pgrep -c -u {user} -xf 'sleep 100000'").output)

    def chunks():
        return client.json("job info trapping", "job")["chunks"]

    client.ok(ARRAY)
    for stop in stops:
        start()
        until("all chunks run", lambda: count_programs() == CHUNKS, client.timeout)
        root.ok(PREFER.format(user=user))
        time.sleep(2)

        root.ok(stop)
        until("no chunk runs", lambda: chunks()["running"] == 0, client.timeout)
        assert chunks()["finished"] == 0, stop
        until("all programs have ended", lambda: count_programs() == 0, client.timeout)
    client.ok("zg cancel trapping")
