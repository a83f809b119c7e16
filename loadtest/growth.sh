#!/usr/bin/env bash
# Shows what ten times the keys cost. Two single nodes get KEYS and ten times as many values of 100 bytes. Each
# is loaded, read, restarted, moved to a new node, and emptied. Every key is verified before and after the move.
# Writing ends when all records are in the store. Otherwise the smaller node would do its steps afterwards.
# That adds up to one snapshot interval to both times, so also compare the processor time. The nodes take turns
# at reading a tenth of their keys, so that a slow spell of the machine affects both. Minimal programs do the same
# reads, and show what the machine itself charges for more keys.
#
#   loadtest/growth.sh [KEYS]        default: 1000000
#
# TAKO, COMPARE, LEAST and LEAST_READS name programs to use in place of those built here. Needs curl and python3.
set -euo pipefail
cd "$(dirname "$0")/.."
tako=${TAKO:-target/release/tako} compare=${COMPARE:-target/release/examples/compare}
[[ -n ${TAKO:-} ]] || cargo build --quiet --release --package tako
[[ -n ${COMPARE:-} ]] || cargo build --quiet --release --package tako-loadtest --example compare
least=${LEAST:-target/release/examples/least} reader=${LEAST_READS:-target/release/examples/least_reads}
[[ -n ${LEAST:-} ]] || cargo build --quiet --release --package tako-loadtest --example least
[[ -n ${LEAST_READS:-} ]] || cargo build --quiet --release --package tako-loadtest --example least_reads
keys=("${1:-1000000}" $((10 * ${1:-1000000})))
folder=$(mktemp -d)
declare -A pids ticks
trap 'kill "${pids[@]}" 2> /dev/null || true; wait; rm -rf "$folder"' EXIT
read -r -a ports < <(python3 -c '
import socket
held = [socket.create_server(("127.0.0.1", 0)) for _ in range(18)]
print(*(one.getsockname()[1] for one in held))')

# The functions work on node $n of cluster $c. Node 0 stands for the coordinator.
port() { echo "${ports[9 * c + 3 * n + $1]}"; } # 0: HTTP, 1: memcached, 2: RPC
coordinator() { echo "127.0.0.1:$(n=0 port 0)"; }
configure() {
    cat > "$folder/$c-$n.yaml" << END
coordinators: {c1: [127.0.0.1, $(n=0 port 0)]}
durability: os
active_deployment: d$n
deployments:
    d$n:
        hash: {buckets_per_key: 1}
        buckets: {b1: {n$n: {host: 127.0.0.1, http_port: $(port 0), memcached_port: $(port 1), rpc_port: $(port 2)}}}
END
}
launch() { # ROLE ID OPTION…
    "$tako" "$1" --id "$2" --var "$folder/$c" --store "file://$folder/$c/store" "${@:3}" >> "$folder/log" 2>&1 &
    pids[$c$2]=$!
}
launch_node() { launch node "n$n" --coordinator "$(coordinator)"; }
stop_node() { kill "${pids[${c}n$n]}" && wait "${pids[${c}n$n]}" && unset "pids[${c}n$n]"; }
await() {
    for _ in $(seq 1200); do
        curl -sf "http://127.0.0.1:$(port 0)/readyz" > /dev/null && return
        sleep 0.05
    done
    tail "$folder/log" >&2
    exit 1
}
ask() { "$compare" "$@" --keys "${upto:-${keys[c]}}" --value-bytes 100 "127.0.0.1:$(port 1)"; }
write() { # LOAD
    ask "$1"
    for _ in $(seq 3000); do
        [[ $(curl -sf "http://127.0.0.1:$(port 0)/metrics") == *$'\ntako_uncovered_records 0\n'* ]] && return
        sleep 0.2
    done
    exit 1
}
launch_least() { # at the ports of a node that does not run yet
    "$least" "127.0.0.1:$(port 1)" "$folder/$c/least" --keep &
    pids[${c}n$n]=$!
    for _ in $(seq 100); do
        upto=1 ask set-all 2> /dev/null && break
        sleep 0.1
    done
    ask set-all
}
restart() { stop_node && launch_node && await; }
move() {
    configure && launch_node
    "$tako" migrate start --to "$folder/$c-$n.yaml" --wait --coordinator "$(coordinator)" >> "$folder/log" 2>&1
}

# Each of these sets `figure`.
seconds() { # COMMAND…
    local began=${EPOCHREALTIME//[.,]/}
    "$@"
    figure=$((${EPOCHREALTIME//[.,]/} - began))e-6
}
rate() { figure=$(ask get --all-keys --filled --rounds 1 --seconds 2 2> /dev/null | awk 'END { print $4 }'); }
processor() { # since the last call for this node
    local pid=${pids[${c}n$n]} before
    before=${ticks[$pid]:-0}
    ticks[$pid]=$(awk '{ print $14 + $15 }' "/proc/$pid/stat")
    figure=$(((ticks[$pid] - before) * 1000 / $(getconf CLK_TCK)))e-3
}
least_reads() { figure=$("$reader" "$folder/least" "${keys[c]}"); }
memory() { figure=$(awk '/VmRSS/ { print $2 / 1024 }' "/proc/${pids[${c}n$n]}/status"); }
stored() { figure=$(du -sm "$folder/$c/store" | cut -f1); }
row() { # TITLE FIGURE…
    local figures=()
    for c in 0 1; do
        "${@:2}"
        figures+=("$figure")
    done
    print_row "$1" "${figures[@]}"
}
row_of_get_all() { # TITLE
    local micros=(0 0) tenth
    for tenth in {1..10}; do
        for c in 0 1; do
            upto=$((keys[c] * tenth / 10)) seconds ask get-all --skip $((keys[c] * (tenth - 1) / 10))
            ((micros[c] += ${figure%e-6}))
        done
    done
    print_row "$1" "${micros[@]/%/e-6}"
}
print_row() { awk -v title="$1" '{ printf "| %s | %.1f | %.1f | %.2f |\n", title, $1, $2, $2 / $1 }' <<< "$2 $3"; }

n=1
for c in 0 1; do
    configure && launch coordinator c1 --config "$folder/$c-1.yaml" && launch_node && await
done
printf '| | %s keys | %s keys | ratio |\n|---|---|---|---|\n' "${keys[@]}"
row 'set all, s' seconds write set-all
row 'processor time of the node for that, s' processor
for c in 0 1; do n=2 launch_least; done
for _ in 1 2 3; do
    row_of_get_all 'get all, s'
    n=2 row_of_get_all 'the same from a minimal server, s'
done
for c in 0 1; do n=2 stop_node || true; done
for _ in 1 2 3 4 5; do row 'random gets per second' rate; done
row 'memory, MiB' memory
row 'store, with files not yet collected, MiB' stored
row 'stop and start, s' seconds restart
n=2
row 'move, s' seconds move
for c in 0 1; do n=1 stop_node; done
row_of_get_all 'get all at the new node, s'
row 'the same by a minimal reader, s' least_reads
for c in 0 1; do processor; done
row 'delete all, s' seconds write delete-all
row 'processor time of the node for that, s' processor
