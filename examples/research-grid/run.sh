#!/bin/sh
# Demonstrates the three ways to pay for work: a project's fund, the market, and a service. See README.md.
set -eu
work=$(mktemp -d)
workers=
trap 'kill $workers 2> /dev/null; wait; rm -rf "$work"' EXIT
cd "$work"

say() { printf '\n== %s\n' "$*"; }
expect() { test "$2" = "$3" || { echo "$1: expected $3, got $2" >&2; exit 1; }; }
# Runs zg with the login of a person.
by() { who=$1; shift; zg --cluster "$work/$who" "$@"; }
balance() { zg ledger account balances "$1" | awk '/zgtoken/ { sum = $2 } END { printf "%.4f", sum }'; }
balances() { for name in $people; do printf '%-8s %10s ZIG\n' $name "$(balance $name)"; done; }
sum() { awk '{ sum += $2 } END { printf "%.4f", sum }'; }

# Counts the primes among 50,000 numbers for each chunk.
primes='seq $((ZG_CHUNK * 50000 + 1)) $((ZG_CHUNK * 50000 + 50000)) | factor | grep -c ": [0-9]*$"'
found() { by alice job logs last | awk '{ sum += $1 } END { print sum }'; }

say 'alice has money. bob, carol and dave have a computer each'
people='alice bob carol dave'
for name in $people; do
  zg --quiet user add $name > /dev/null
  by $name --quiet login $name.invitation > /dev/null
done
zg ledger account issue alice '1000 ZIG' > /dev/null
for name in bob carol dave; do
  by $name --quiet invite worker > /dev/null
  mv worker.invitation $name.worker
  zg worker --join $name.worker --dir "$work/$name-pc" --name $name-pc > $name.log 2>&1 &
  workers="$workers $!"
  until zg node list | grep -q "up.* $name-pc\|$name-pc .* up"; do sleep 0.2; done
done
balances | tee before

say 'Project: alice pays 360 ZIG for an hour of a CPU, which is 0.1 ZIG for a second'
by alice project add primes > /dev/null
by alice project fund primes '900 ZIG' --pay '360 ZIG/cpu-hour' > /dev/null
for name in bob carol dave; do
  by $name node offer $name-pc --to alice/primes --price '100 ZIG/cpu-hour' > /dev/null
  by alice project admit primes $name/$name-pc --cpus 1 > /dev/null
done
by alice --quiet submit --project primes --array 0-19 --wait -- sh -c "$primes" > /dev/null
expect 'primes below a million' "$(found)" 78498
echo "The job has found $(found) primes below 1,000,000."
by alice usage --by node
by alice ledger account history
by alice ledger protocol remove alice/primes > /dev/null

say 'Market: alice buys bob and carol for 0.001 ZIG a block, and compares their results. dave tests them first'
for name in bob carol dave; do
  by $name node withdraw $name-pc > /dev/null
  by $name ledger market register $name --price '0.001 ZIG' --max-length 100 --tester > /dev/null
done
by alice ledger market quote 60 --redundancy 2 --workers bob,carol
agreement=$(by alice ledger market buy 60 '0.2 ZIG' --redundancy 2 --workers bob,carol | awk '/address/ { print $2 }')
by alice --quiet submit --agreement $agreement --array 20-39 --wait -- sh -c "$primes" > /dev/null
expect 'primes between one and two million' "$(found)" 70435
echo "The job has found $(found) primes between 1,000,000 and 2,000,000."

say 'Service: a container on the computer of bob shows the result, for 36 ZIG an hour, which is 0.01 ZIG a second'
mkdir -p image/bin image/page
cp /bin/busybox image/bin/
echo "148933 primes below 2,000,000" > image/page/index.html
tar -cf layer.tar -C image .
layer=$(sha256sum layer.tar | cut -d ' ' -f 1)
echo '{"os":"linux","config":{},"rootfs":{"diff_ids":["sha256:'$layer'"]}}' > config.json
echo '[{"Config":"config.json","Layers":["layer.tar"]}]' > manifest.json
tar -cf page.tar config.json layer.tar manifest.json
by bob node offer bob-pc --price '36 ZIG/cpu-hour' > /dev/null
address=$(by alice service run --image page.tar --port 80 --for 1h --node bob/bob-pc -- /bin/busybox httpd -f -h /page)
echo "http://$address says: $(busybox wget -qO - "http://$address")"
sleep 3
by alice service stop "$(by alice service list | awk '$2 == "running" { print $1 }')"
while busybox wget -qO /dev/null "http://$address" 2> /dev/null; do sleep 0.2; done
echo 'The service has ended, and the page is gone.'

say 'All that alice has paid: each sum is its time multiplied by its rate'
by alice ledger account history
by alice --json ledger account history | tr '{' '\n' | awk -F '"' '
  /"quantity"/ {
    for (field = 1; field < NF; field++) value[$field] = $(field + 2)
    error = value["quantity"] * value["rate"] / 3600 + value["sum"]
    if (error > 0.0001 || error < -0.0001) { print "wrong: " $0; exit 1 }
  }'
by alice ledger statement
balances | tee after
expect 'the sum of all balances' "$(zg ledger account balances operator | awk '/zgtoken/ { print "cluster", $2 }' | cat - after | sum)" "$(sum < before)"
echo 'All sums are right.'

say 'Audit: this machine verifies the whole history of the ledger'
zg ledger audit
