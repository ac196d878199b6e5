#!/bin/sh
# zg run --nodes 2 --mem 3G ./spark.sh
# The master and the workers of Spark end with this script.
set -e

# Every connection needs this run's secret. It is in a file because PySpark puts the settings of
# SparkConf on a command line. The REST server would accept jobs without the secret.
secret=$(openssl rand -hex 32)
for host in $ZG_HOSTS; do
    zg on "$host" 'umask 077; cat > "$TMPDIR/spark-defaults.conf"' <<EOF
spark.authenticate true
spark.authenticate.secret $secret
spark.master.rest.enabled false
spark.ui.enabled false
spark.ui.killEnabled false
EOF
done

export SPARK_CONF_DIR="$TMPDIR"
export MASTER=spark://$ZG_HEAD_ADDRESS:$ZG_HEAD_PORT
spark-class org.apache.spark.deploy.master.Master --host "$ZG_HEAD_ADDRESS" --port "$ZG_HEAD_PORT" >&2 &
for host in $ZG_HOSTS; do
    zg on "$host" 'SPARK_CONF_DIR=$TMPDIR spark-class org.apache.spark.deploy.worker.Worker' \
        '--host $ZG_NODE_ADDRESS --cores $ZG_CPUS --work-dir $TMPDIR/spark $MASTER' >&2 &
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
