#!/bin/sh
# Dask writes and reads zarr and Parquet, with a worker on each member.
scheduler=tcp://${ZG_HEAD_ADDRESS:-127.0.0.1}:${ZG_HEAD_PORT:-8786}
dask scheduler --host "$scheduler" --no-dashboard > /dev/null 2>&1 &
for host in ${ZG_HOSTS:-}; do
    zg on "$host" dask worker --no-nanny --no-dashboard "$scheduler" > /dev/null 2>&1 &
done
[ -n "$ZG_HOSTS" ] || dask worker --no-nanny --no-dashboard "$scheduler" > /dev/null 2>&1 &

python - "$scheduler" <<'END'
import os, sys
import dask.array, dask.dataframe, distributed, pandas

client = distributed.Client(sys.argv[1], timeout=600)
client.wait_for_workers(int(os.environ.get("ZG_NODES", 1)))
dask.array.ones((16, 100), chunks=(1, 100)).to_zarr("ones.zarr")
table = pandas.DataFrame({"n": range(1_000)})
dask.dataframe.from_pandas(table, npartitions=16).to_parquet("table")

mean = dask.array.from_zarr("ones.zarr").mean().compute()
print("result:", mean, dask.dataframe.read_parquet("table").n.sum().compute())
client.shutdown()
END
