#!/bin/sh
# zg run --nodes 2 ./dask.sh
# The scheduler and the workers end with this script.
export DASK_SCHEDULER_ADDRESS=$ZG_HEAD_ADDRESS:$ZG_HEAD_PORT
dask scheduler --host "$ZG_HEAD_ADDRESS" --port "$ZG_HEAD_PORT" --no-dashboard &
for host in $ZG_HOSTS; do
    zg on "$host" dask worker --no-dashboard &
done

python -c '
import os, socket
from distributed import Client

with Client(timeout=300) as client:
    client.wait_for_workers(int(os.environ["ZG_NODES"]))
    squares = client.map(lambda n: n * n, range(1000))
    print("sum of squares:", client.submit(sum, squares).result())
    print("machines:", len(set(client.run(socket.gethostname).values())))
'
