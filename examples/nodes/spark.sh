#!/bin/sh
# zg run --nodes 2 --mem 3G ./spark.sh
# The master and the workers of Spark end with this script.
export MASTER=spark://$ZG_HEAD_ADDRESS:$ZG_HEAD_PORT
spark-class org.apache.spark.deploy.master.Master --host "$ZG_HEAD_ADDRESS" --port "$ZG_HEAD_PORT" >&2 &
for host in $ZG_HOSTS; do
    zg on "$host" 'spark-class org.apache.spark.deploy.worker.Worker --host $ZG_NODE_ADDRESS' \
        '--cores $ZG_CPUS --work-dir $TMPDIR/spark $MASTER' >&2 &
done

python -c '
import os, socket
from pyspark import SparkConf, SparkContext

conf = SparkConf().setMaster(os.environ["MASTER"]).setAppName("squares")
conf.set("spark.cores.max", int(os.environ["ZG_NODES"]) * int(os.environ["ZG_CPUS"]))
conf.set("spark.scheduler.minRegisteredResourcesRatio", 1)
conf.set("spark.scheduler.maxRegisteredResourcesWaitingTime", "5m")

with SparkContext(conf=conf) as spark:
    numbers = spark.range(1000, numSlices=8)
    print("sum of squares:", numbers.map(lambda n: n * n).sum())
    print("machines:", numbers.map(lambda _: socket.gethostname()).distinct().count())
'
