#!/usr/bin/env bash
# Measures the memory of a key that no snapshot has yet. Then fills a node with default settings, deletes all, and
# shows how its memory and disk come back within MINUTES (default: 6). The store is a folder of its own.
#
# TAKO and COMPARE name programs to use in place of those built here. Needs Linux, curl and python3.
set -euo pipefail
cd "$(dirname "$0")/.."
tako=${TAKO:-target/release/tako} compare=${COMPARE:-target/release/examples/compare}
[[ -n ${TAKO:-} ]] || cargo build --quiet --release --package tako
[[ -n ${COMPARE:-} ]] || cargo build --quiet --release --package tako-loadtest --example compare
folder=$(mktemp -d)
pid=
trap 'kill $pid 2> /dev/null || true; wait; rm -rf "$folder"' EXIT
read -r http memcached rpc < <(python3 -c '
import socket
held = [socket.create_server(("127.0.0.1", 0)) for _ in range(3)]
print(*(one.getsockname()[1] for one in held))')

await() { # PATH TEXT
    for _ in $(seq 1200); do
        answer=$(curl -sf "http://127.0.0.1:$http$1") && [[ $answer == *"$2"* ]] && return
        sleep 0.1
    done
    tail "$folder/log" >&2
    exit 1
}
start() { # SETTINGS
    cat > "$folder/c.yaml" << END
$1
durability: os
active_deployment: d
deployments:
    d:
        hash: {buckets_per_key: 1}
        buckets: {b1: {n1: {host: 127.0.0.1, http_port: $http, memcached_port: $memcached, rpc_port: $rpc}}}
END
    "$tako" node --id n1 --config "$folder/c.yaml" --var "$folder/var" --store "file://$folder/store" \
        > "$folder/log" 2>&1 &
    pid=$!
    await /metrics $'\ntako_node_serving 1\n'
}
resident_kib() { awk '/VmRSS/ { print $2 }' "/proc/$pid/status"; }
ask() { "$compare" "$@" "127.0.0.1:$memcached"; }
show() { echo "$1: $(($(resident_kib) / 1024)) MiB of memory, $(du -sm "$folder/var" | cut -f1) MiB of disk"; }

start $'journal: {disk: 4GiB}\nsnapshot: {interval: 1h, bytes: 900MiB}'
ask set-all --keys 1000 --value-bytes 100
before=$(resident_kib) written=0
for keys in 300000 600000 1000000 1500000 2000000; do
    ask set-all --keys "$keys" --skip "$written" --value-bytes 100
    written=$keys
    await /metrics $'\n'"tako_uncovered_records $keys"$'\n'
    sleep 2
    echo "$keys uncovered keys: $((($(resident_kib) - before) * 1024 / keys - 100)) bytes each, beside the value"
done
kill -9 "$pid"
wait "$pid" 2> /dev/null || true
rm -rf "${folder:?}"/{var,store}

start ''
show empty
for load in set-all get-all delete-all; do
    ask "$load" --keys 300000 --value-bytes 1000
    await /metrics $'\ntako_uncovered_records 0\n'
    show "after $load of 300 MB"
done
for minute in $(seq "${MINUTES:-6}"); do
    sleep 60
    show "minute $minute"
done
