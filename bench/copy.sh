#!/bin/bash
# Compares `klamm produce` and `klamm copy` with kcat on a temporary node on loopback. It needs kcat and GNU time.
# Usage: bench/copy.sh KLAMM [RECORDS [PORT]]
set -euo pipefail

klamm=$1
records=${2:-4000000}
server=127.0.0.1:${3:-19492}
directory=$(mktemp -d)
"$klamm" dev --data-dir "$directory/data" --listen "$server" >"$directory/node.log" 2>&1 &
node=$!
trap 'kill "$node"; wait "$node" || true; rm -rf "$directory"' EXIT

create_topic() {
    "$klamm" topics --bootstrap-server "$server" --create --topic "$1" --partitions "$2" >/dev/null
}

# Runs a command three times with a new topic in $TOPIC, and prints the median. Fails if the topic lacks a record.
measure() {
    local label=$1 partitions=$2 script=$3 stored
    : >"$directory/times"
    for _ in 1 2 3; do
        export TOPIC=destination-$((++runs))
        create_topic "$TOPIC" "$partitions"
        command time -a -o "$directory/times" -f '%e %U %S %M' bash -o pipefail -c "$script" >/dev/null 2>&1
        stored=$("$klamm" get-offsets --bootstrap-server "$server" --topic "$TOPIC" | awk -F: '{ sum += $3 } END { print sum }')
        [ "$stored" -eq "$count" ] || { echo "$label stored $stored of $count records" >&2; exit 1; }
    done
    sort -n "$directory/times" | awk -v label="$label" -v count="$count" \
        'NR == 2 { printf "%-24s %9d records %6.2f s %6.2f CPU s %5.0f MiB\n", label, count, $1, $2 + $3, $4 / 1024 }'
}

runs=0
input=$directory/input
# The smaller topic shows whether memory grows with the number of records.
for count in $((records / 4)) "$records"; do
    source=records-$count
    seq "$count" | awk '{ printf "customer-%d|{\"order\":%d,\"total\":12.5,\"note\":\"deliver to the back door\"}\n", $1 % 999, $1 }' >"$input"
    create_topic "$source" 6
    "$klamm" produce "$source" -b "$server" --key-separator '|' <"$input" 2>/dev/null
    # With its defaults, kcat pauses for a second whenever its queue is full, and waits 500 ms at the end.
    kcat_reads="kcat -C -b $server -t $source -K'|' -e -q -X fetch.wait.max.ms=10 -X queued.min.messages=10000000 -X queued.max.messages.kbytes=2097151"
    kcat_writes="kcat -P -b $server -t \$TOPIC -K'|' -X enable.idempotence=true"
    measure "klamm produce" 6 "'$klamm' produce \$TOPIC -b $server --key-separator '|' <'$input'"
    measure "kcat -P" 6 "$kcat_writes <'$input'"
    measure "klamm copy" 6 "'$klamm' copy $source \$TOPIC -b $server"
    measure "klamm copy --repartition" 12 "'$klamm' copy $source \$TOPIC -b $server --repartition"
    measure "kcat pipe, defaults" 12 "kcat -C -b $server -t $source -K'|' -e -q | $kcat_writes"
    measure "kcat pipe, tuned" 12 "$kcat_reads | $kcat_writes"
done
