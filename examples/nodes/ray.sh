#!/bin/sh
# zg run --nodes 2 --mem 3G ./ray.sh
# The daemons of Ray end with this script.
set -e

# Every connection needs this run's token. `zg on` forwards the environment variables.
# Ray before 2.52 ignores them, and accepts any client.
token=$(openssl rand -hex 32)
export RAY_AUTH_MODE=token RAY_AUTH_TOKEN="$token"

head=$ZG_HEAD_ADDRESS:$ZG_HEAD_PORT
start='ray start --node-ip-address $ZG_NODE_ADDRESS --num-cpus $ZG_CPUS --disable-usage-stats'
zg on 0 "$start --head --port $ZG_HEAD_PORT --include-dashboard false" >&2
for rank in $(seq $((ZG_NODES - 1))); do
    zg on "$rank" "$start --address $head" >&2
done

RAY_ADDRESS=$head python -c '
import os, socket
import ray
from ray.util.scheduling_strategies import PlacementGroupSchedulingStrategy as Within

nodes = int(os.environ["ZG_NODES"])
group = ray.util.placement_group([{"CPU": 1}] * nodes, strategy="STRICT_SPREAD")

@ray.remote
def part(first):
    return sum(n * n for n in range(first, 1000, nodes)), socket.gethostname()

parts = [part.options(scheduling_strategy=Within(group, n)).remote(n) for n in range(nodes)]
sums, machines = zip(*ray.get(parts))
print("sum of squares:", sum(sums))
print("machines:", len(set(machines)))
'
