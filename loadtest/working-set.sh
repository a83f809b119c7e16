#!/usr/bin/env bash
# Compares one node with redis and RocksDB at growing numbers of keys. This shows if requests cost more with
# more data. All keys are requested equally often, except in `get --zipf`, where some are hot.
#
# Prints a table for each number of keys and each load. A ratio above 1 means that Tako is faster. It is the
# median of the rounds, with the lowest and the highest round in brackets.
#
#   loadtest/working-set.sh [KEYS]…        default: 10000 1000000
#   loadtest/working-set.sh --matrix       data of 0.5, 2 and 10 times MEMORY (default: 64), in values of
#                                          100 bytes, 1 KiB and 16 KiB
#
# VALUE_BYTES=N   size of a value (default: 100)
# LOADS=PATTERN   only these loads, such as 'get*'
# ROUNDS=N        number of rounds (default: 3)
# SECONDS_EACH=N  seconds for each server in each round (default: 4)
# MEMORY=MIB      memory that the node plans with (default: the machine's). With less, its caches are smaller.
#                 RocksDB's cache is as large as all caches of the node together.
#
# TAKO=PROGRAM and COMPARE=PROGRAM replace the programs that are otherwise built here. Needs curl, python3 and
# redis-server. RocksDB also needs a C++ compiler and librocksdb-dev, and is skipped without them.
set -euo pipefail
cd "$(dirname "$0")/.."
tako=${TAKO:-target/release/tako} compare=${COMPARE:-target/release/examples/compare}
[[ -n ${TAKO:-} ]] || cargo build --quiet --release --package tako
[[ -n ${COMPARE:-} ]] || cargo build --quiet --release --package tako-loadtest --example compare
command -v redis-server > /dev/null || {
    echo 'working-set: redis-server is missing: install redis' >&2
    exit 1
}

if [[ ${1:-} == --matrix ]]; then
    export MEMORY=${MEMORY:-64} TAKO=$tako COMPARE=$compare
    for bytes in 100 1024 16384; do
        # A key has 12 bytes.
        keys=$((MEMORY * 1024 * 1024 / (bytes + 12)))
        VALUE_BYTES=$bytes loadtest/working-set.sh $((keys / 2)) $((keys * 2)) $((keys * 10))
    done
    exit
fi

folder=$(mktemp -d)
pids=()
stop() {
    ((${#pids[@]} == 0)) || kill "${pids[@]}" 2> /dev/null || true
    wait
    pids=()
}
trap 'stop; rm -rf "$folder"' EXIT
read -r http rpc cached redis rocksdb < <(python3 -c '
import socket
held = [socket.create_server(("127.0.0.1", 0)) for _ in range(5)]
print(*(one.getsockname()[1] for one in held))')

servers=("Tako=memcached://127.0.0.1:$cached" "Tako, HTTP=http://127.0.0.1:$http" "redis=redis://127.0.0.1:$redis")
memory=${MEMORY:-$(awk '/MemTotal/ {print int($2 / 1024)}' /proc/meminfo)}
if c++ -O2 -std=c++17 -Wall -Wextra -o "$folder/rocksdb" loadtest/rocksdb.cc -lrocksdb -lpthread \
    2> "$folder/c++.log"; then
    servers+=("RocksDB=memcached://127.0.0.1:$rocksdb")
else
    echo "working-set: skipped RocksDB, which does not compile: $(head -n 1 "$folder/c++.log")" >&2
fi
cat > "$folder/node.yaml" << END
active_deployment: d
durability: os
deployments: {d: {hash: {buckets_per_key: 1}, buckets: {b1: {n1: {host: 127.0.0.1, http_port: $http, memcached_port: $cached, rpc_port: $rpc}}}}}
END

# Waits for the end of compactions, at most five minutes: until the servers use a tenth of a core at most.
await_rest() {
    local before=-100 now pid
    for _ in $(seq 300); do
        now=$(for pid in "${pids[@]}"; do cat "/proc/$pid/stat"; done | awk '{ sum += $14 + $15 } END { print sum }')
        ((now - before > 10)) || return 0
        before=$now
        sleep 1
    done
}

(($# > 0)) || set -- 10000 1000000
for keys in "$@"; do
    "$tako" node --id n1 --config "$folder/node.yaml" --var "$folder/$keys" --memory "${memory}MiB" \
        > "$folder/tako.log" 2>&1 &
    node=$!
    pids+=("$node")
    mkdir -p "$folder/redis"
    redis-server --bind 127.0.0.1 --port "$redis" --dir "$folder/redis" --save '' --appendonly no \
        > "$folder/redis.log" 2>&1 &
    pids+=($!)
    if [[ -x $folder/rocksdb ]]; then
        "$folder/rocksdb" "$folder/$keys.rocksdb" "$rocksdb" $((memory * 3 / 8)) &
        pids+=($!)
    fi
    for _ in $(seq 300); do
        curl -sf "http://127.0.0.1:$http/readyz" > /dev/null && break
        sleep 0.1
    done
    data=(--keys "$keys" --value-bytes "${VALUE_BYTES:-100}")
    "$compare" set-all "${data[@]}" "${servers[0]}" "${servers[@]:2}"
    # Reads must come from snapshots, and steps must not slow the peers down.
    for _ in $(seq 300); do
        [[ $(curl -sf "http://127.0.0.1:$http/metrics") == *$'\ntako_uncovered_records 0\n'* ]] && break
        sleep 1
    done
    # A last step shows the compactions.
    sleep 15
    for what in get 'get --zipf' miss scan 'get from disk' set delete; do
        # shellcheck disable=SC2053  # a pattern
        [[ $what == ${LOADS:-*} ]] || continue
        beside=("${servers[@]}")
        # Scans need keys in order, which memcached's protocol and redis do not have.
        [[ $what != scan ]] || beside=("${servers[1]}" "${servers[@]:3}")
        [[ $what == delete ]] || await_rest
        files=("$folder/$keys"* -name '*.sst')
        # The system caches the files of both engines alike: all of them, or at first none. Some may vanish.
        if [[ $what == 'get from disk' ]]; then
            beside=("${servers[0]}" "${servers[@]:3}")
            sync
            find "${files[@]}" -exec dd iflag=nocache count=0 status=none if={} ';' 2> /dev/null || true
        else
            find "${files[@]}" -exec cat {} + > /dev/null 2>&1 || true
        fi
        printf '\n%s, %s keys, values of %s bytes\n\n' "$what" "$keys" "${VALUE_BYTES:-100}"
        # shellcheck disable=SC2086  # a load and its option
        "$compare" ${what% from disk} --all-keys --filled "${data[@]}" \
            --rounds "${ROUNDS:-3}" --seconds "${SECONDS_EACH:-4}" "${beside[@]}"
    done
    printf '\nMemory of the node: %s MiB; on its disk: %s MiB\n' \
        "$(($(awk '/VmRSS/ {print $2}' "/proc/$node/status") / 1024))" \
        "$(du -sm "$folder/$keys" | cut -f1)"
    stop
    rm -rf "${folder:?}/$keys" "${folder:?}/$keys.rocksdb"
done
