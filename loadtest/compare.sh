#!/usr/bin/env bash
# Compares Tako with memcached, redis and etcd. It starts one node of each on this machine, and puts the same
# load on each in turn, in rounds. Servers that are not installed are skipped, with a message.
#
# Prints a table for each load. Rates and latencies are medians of the rounds. A ratio above 1 means that Tako
# is faster; the lowest and the highest round are in brackets. Ports and folders are free ones of the system.
# At its end, the script stops all servers and removes their data.
#
#   loadtest/compare.sh [set|get|pipeline|proxy|synced]…     default: all
#
# ROUNDS=N        number of rounds (default: 3)
# SECONDS_EACH=N  seconds for each server in each round (default: 4)
#
# TAKO=PROGRAM, COMPARE=PROGRAM, LEAST=PROGRAM and RELAY=PROGRAM replace the programs that are otherwise built
# here. Needs curl and python3.
set -euo pipefail
cd "$(dirname "$0")/.."
loads=" ${*:-set get pipeline proxy synced} "
tako=${TAKO:-target/release/tako} compare=${COMPARE:-target/release/examples/compare}
least=${LEAST:-target/release/examples/least} relay=${RELAY:-target/release/examples/relay}
[[ -n ${TAKO:-} ]] || cargo build --quiet --release --package tako
[[ -n ${COMPARE:-} ]] || cargo build --quiet --release --package tako-loadtest --example compare
[[ -n ${LEAST:-} ]] || cargo build --quiet --release --package tako-loadtest --example least
[[ -n ${RELAY:-} ]] || cargo build --quiet --release --package tako-loadtest --example relay

folder=$(mktemp -d)
pids=()
stop() {
    ((${#pids[@]} == 0)) || kill "${pids[@]}" 2> /dev/null || true
    wait
    pids=()
}
trap 'stop; rm -rf "$folder"' EXIT
read -r http rpc cached memcached redis etcd etcd_peer least_port proxy relay_port < <(python3 -c '
import socket
held = [socket.create_server(("127.0.0.1", 0)) for _ in range(10)]
print(*(one.getsockname()[1] for one in held))')

await() { # NAME PORT
    for _ in $(seq 300); do
        python3 -c 'import socket, sys; socket.create_connection(("127.0.0.1", int(sys.argv[1])), 1)' "$2" \
            2> /dev/null && return
        sleep 0.1
    done
    echo "compare: $1 did not start within 30 s; the end of its log:" >&2
    tail -5 "$folder/$1.log" >&2
    exit 1
}
start() { # NAME PORT COMMAND…
    local name=$1 port=$2
    shift 2
    "$@" > "$folder/$name.log" 2>&1 &
    pids+=($!)
    await "$name" "$port"
}
start_tako() { # DURABILITY
    cat > "$folder/$1.yaml" << END
active_deployment: d
durability: $1
deployments: {d: {hash: {buckets_per_key: 1}, buckets: {b1: {n1: {host: 127.0.0.1, http_port: $http, memcached_port: $cached, rpc_port: $rpc}}}}}
END
    start tako "$http" "$tako" node --id n1 --config "$folder/$1.yaml" --var "$folder/$1"
    until curl -sf "http://127.0.0.1:$http/readyz" > /dev/null; do sleep 0.1; done
    await tako "$cached"
    servers=("Tako=memcached://127.0.0.1:$cached" "Tako, HTTP=http://127.0.0.1:$http")
}
there() {
    command -v "$1" > /dev/null && return
    echo "compare: SKIPPED $1, BECAUSE IT IS NOT INSTALLED" >&2
    return 1
}
start_memcached() {
    there memcached || return 0
    local user=()
    # As root, memcached starts only if it is given another user.
    [[ $(id -u) != 0 ]] || user=(-u "${MEMCACHED_USER:-nobody}")
    start memcached "$memcached" memcached -l 127.0.0.1 -p "$memcached" -U 0 -t 2 -m 256 "${user[@]}"
    servers+=("memcached=memcached://127.0.0.1:$memcached")
}
start_redis() { # [APPENDFSYNC]; without it, redis writes no file
    there redis-server || return 0
    mkdir -p "$folder/redis"
    local append=(--appendonly no) name=redis
    [[ -z ${1:-} ]] || append=(--appendonly yes --appendfsync "$1") name="redis, appendfsync $1"
    start redis "$redis" redis-server --bind 127.0.0.1 --port "$redis" --dir "$folder/redis" --save '' "${append[@]}"
    servers+=("$name=redis://127.0.0.1:$redis")
}
start_least() { # [--sync | --keep]
    start least "$least_port" "$least" "127.0.0.1:$least_port" "$folder/least" "$@"
    servers+=("minimal server=memcached://127.0.0.1:$least_port")
}
start_etcd() {
    there etcd || return 0
    start etcd "$etcd" etcd --data-dir "$folder/etcd" --listen-client-urls "http://127.0.0.1:$etcd" \
        --advertise-client-urls "http://127.0.0.1:$etcd" --listen-peer-urls "http://127.0.0.1:$etcd_peer" \
        --initial-advertise-peer-urls "http://127.0.0.1:$etcd_peer" \
        --initial-cluster "default=http://127.0.0.1:$etcd_peer"
    until curl -sf "http://127.0.0.1:$etcd/health" > /dev/null; do sleep 0.1; done
    servers+=("etcd=etcd://127.0.0.1:$etcd")
}
load() { # NAME TITLE WHAT OPTION…
    [[ $loads == *" $1 "* ]] || return 0
    printf '\n%s\n\n' "$2"
    shift 2
    "$compare" "$@" --rounds "${ROUNDS:-3}" --seconds "${SECONDS_EACH:-4}" "${servers[@]}"
}

echo "$(nproc) processors; 1 KiB values, 10,000 keys, 64 connections" | sed 's/^/== /'
start_tako os
start_memcached
start_redis
start_least
load set 'set, without sync to the disk (Tako: `durability: os`)' set
kill "${pids[-1]}" && wait "${pids[-1]}" || true
unset 'servers[-1]' 'pids[-1]'
start_least --keep
start_etcd
load get 'get' get
load pipeline 'get, 16 in a pipeline' get --depth 16
start proxy "$proxy" "$tako" proxy --config "$folder/os.yaml" --var "$folder/proxy" --port "$proxy"
start relay "$relay_port" "$relay" "127.0.0.1:$relay_port" "127.0.0.1:$http"
servers=("proxy=http://127.0.0.1:$proxy" "node=http://127.0.0.1:$http" "minimal relay=http://127.0.0.1:$relay_port")
load proxy 'get over HTTP, through a proxy' get
load proxy 'set over HTTP, through a proxy' set
stop
start_tako fsync
start_redis always
start_least --sync
rm -rf "$folder/etcd"
start_etcd
load synced 'set, synced to the disk before the answer' set
