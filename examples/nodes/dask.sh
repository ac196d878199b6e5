#!/bin/sh
# zg run --nodes 2 ./dask.sh
# The scheduler and the workers end with this script.
set -e

# Every connection needs this run's key and certificate. `zg on` forwards the environment variables.
pem=$(openssl req -x509 -newkey ed25519 -nodes -keyout - -subj /CN=dask -days 365)
export DASK_DISTRIBUTED__COMM__REQUIRE_ENCRYPTION=True
export DASK_DISTRIBUTED__COMM__TLS__CA_FILE="$pem"
for role in SCHEDULER WORKER CLIENT; do
    export "DASK_DISTRIBUTED__COMM__TLS__${role}__CERT=$pem"
done

# The status pages have no authentication, so they listen only on loopback.
options='--no-dashboard --dashboard-address 127.0.0.1:0'
export DASK_SCHEDULER_ADDRESS=tls://$ZG_HEAD_ADDRESS:$ZG_HEAD_PORT
dask scheduler --host "$DASK_SCHEDULER_ADDRESS" $options &

# With OpenSSL 3.4 or later, a nanny triggers CPython issue 148594, which breaks TLS connections.
for host in $ZG_HOSTS; do
    zg on "$host" dask worker --no-nanny $options &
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
