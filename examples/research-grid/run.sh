#!/bin/sh
# Demonstrates the three ways to pay for work: a research protocol, the market, and a reservation. See README.md.
set -eu
# Jobs must be able to run a program that this script creates, and they cannot see the machine's /tmp.
work=$(mktemp -d /opt/research-grid.XXXXXX)
chmod 755 "$work"
cheat=
trap 'test -z "$cheat" || kill $cheat 2> /dev/null; rm -rf "$work"' EXIT
cd "$work"

say() { printf '\n== %s\n' "$*"; }
expect() { test "$2" = "$3" || { echo "$1: expected $3, got $2" >&2; exit 1; }; }
balance() { zg account balances "$1" | awk '/zgtoken/ { sum = $2 } END { printf "%.4f", sum }'; }
balances() { for name in $people; do printf '%-8s %10s ZIG\n' $name "$(balance $name)"; done; }
sum() { awk '{ sum += $2 } END { printf "%.4f", sum }'; }

# Counts the primes among 50,000 numbers for each chunk.
primes='seq $((ZG_CHUNK * 50000 + 1)) $((ZG_CHUNK * 50000 + 50000)) | factor | awk "NF == 2" | wc -l'
found() { zg job logs last | awk '{ sum += $1 } END { print sum }'; }

say 'alice has money. bob, carol, dave and mallory have a computer each'
people='alice bob carol dave mallory'
for name in $people; do zg --quiet account new $name > /dev/null; done
for payment in 'alice 1000' 'bob 1' 'carol 1' 'dave 1' 'mallory 1'; do
  zg account issue ${payment% *} "${payment#* }.0000 ZIG" > /dev/null
done
for owner in 'bob worker1' 'carol worker2' 'dave worker3'; do zg account bind $owner > /dev/null; done
# An interrupted earlier run may have left its protocol behind.
zg protocol remove alice --as alice > /dev/null 2>&1 || true
balances | tee before

say 'Protocol: alice pays 3600 ZIG for an hour of CPU time, which is 0.001 ZIG for a millisecond'
zg protocol add 'Primes below a million' '900.0000 ZIG' --pay '3600 ZIG/cpu-hour' --as alice > /dev/null
zg --quiet submit --protocol alice --time-limit 1m --array 0-19 --wait -- sh -c "$primes" > /dev/null
expect 'primes below a million' "$(found)" 78498
echo "The job has found $(found) primes below 1,000,000. Each owner claims what is due:"
for name in bob carol dave; do
  printf '%s: ' $name; zg account claim --as $name
  zg account history $name
done
zg protocol remove alice --as alice > /dev/null
balances | tee after
expect 'sum of all balances' "$(sum < after)" "$(sum < before)"

say 'Market: alice buys the same work three times. The computer that mallory offers invents its results'
mkdir -m 755 cheat
mkdir -m 700 mallory
printf '#!/bin/sh\nexec awk "{ print \\$1 \\":\\", \\$1 }"\n' > cheat/factor
chmod 755 cheat/factor
zg --quiet invite worker > /dev/null
PATH=$work/cheat:$PATH zg-worker --join worker.invitation --dir "$work/mallory" > mallory.log 2>&1 &
cheat=$!
until mallory=$(zg node list | awk -v pid=$cheat '$4 == pid { print $NF }') && test -n "$mallory"; do sleep 0.2; done
zg account bind mallory "$mallory" > /dev/null
for name in bob carol mallory; do zg market register $name --price '0.001 ZIG' --max-length 100 --as $name > /dev/null; done
agreement=$(zg market buy 60 '0.18 ZIG' --redundancy 3 --workers bob,carol,mallory --as alice 2> /dev/null | awk '/address/ { print $2 }')
zg --quiet submit --agreement $agreement --array 20-39 --wait -- sh -c "$primes" > /dev/null
echo "$(found) primes between 1,000,000 and 2,000,000"
zg market agreement $agreement | awk '
  BEGIN { print "WORKER    BLOCKS  EQUAL CHUNKS  OTHER CHUNKS  VERDICT" }
  $1 == "account" { name = $2 } $1 == "blocks_up" { blocks = $2 } $1 == "chunks_agreed" { equal = $2 }
  $1 == "chunks_differed" { other = $2 }
  $1 == "verdict" { printf "%-8s  %6d  %12d  %12d  %s\n", name, blocks, equal, other, $2 }'
echo 'bob and carol get 0.001 ZIG for each block. mallory gets nothing, and loses the deposit:'
zg market worker mallory | grep -E '^(deposit|  failed)'
kill $cheat 2> /dev/null || true
cheat=

say 'Reservation: a container on the computer of bob shows the results to everybody for 20 seconds'
mkdir -p image/bin image/page
cp /bin/busybox image/bin/
ln -s busybox image/bin/sh
echo "148933 primes below 2,000,000" > image/page/index.html
printf '#!/bin/sh\nexec /bin/busybox httpd -f -h /page -p $PORT\n' > image/serve
chmod +x image/serve
tar -cf layer.tar -C image .
layer=$(sha256sum layer.tar | cut -d ' ' -f 1)
echo '{"os":"linux","config":{"Cmd":["/serve"]},"rootfs":{"diff_ids":["sha256:'$layer'"]}}' > config.json
echo '[{"Config":"config.json","Layers":["layer.tar"]}]' > manifest.json
tar -cf page.tar config.json layer.tar manifest.json
image=$(zg --json file put page.tar | sed 's/.*"id":"\([^"]*\)".*/\1/')
zg reservation add-node --cpu 1 --memory 256 --rate '36 ZIG/cpu-hour' --as bob > /dev/null
node=$(zg reservation nodes | awk '$1 == "bob" { print $NF }')
end=$(($(date +%s) + 20))
cat > order.json << ORDER
{
  "containers": [{
    "workload_id": 1, "node_id": "$node", "flist": "file:$image", "capacity": { "cpu": 1, "memory": 64 }
  }],
  "expiration_provisioning": $end, "expiration_reservation": $end
}
ORDER
before=$(balance bob)
order=$(zg reservation create order.json --as alice | awk '$1 == "id" { print $2 }')
zg reservation sign-farmer $order --as bob > /dev/null
until address=$(zg reservation info $order | sed -n 's/.*reachable at //p') && test -n "$address"; do sleep 0.2; done
echo "http://$address says: $(busybox wget -qO - "http://$address")"
until zg reservation info $order | grep -q 'next_action  *DELETED'; do sleep 0.5; done
busybox wget -qO - "http://$address" 2> /dev/null && exit 1
echo "The reservation has ended, and the page is gone. bob had $before ZIG, and has $(balance bob) ZIG."

say 'Who has earned how much from whom'
zg account earnings
balances

say 'Audit: this machine verifies the whole history of the ledger'
zg ledger audit
