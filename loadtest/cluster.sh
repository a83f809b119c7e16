#!/usr/bin/env bash
# Compares the default cluster (three copies, synced before the answer) with three etcd nodes, and one hot counter
# with 32 counters. Both clusters run on this machine, and get the same load in turn, in rounds.
#
# Prints a table for each load. Rates and latencies are medians of the rounds. A ratio above 1 means that the first
# row is faster. Clients connect to all three nodes of a cluster; those of etcd by gRPC. Reads are linearizable in both.
#
#   loadtest/cluster.sh [get|put|swap|page|counters]…     default: all
#
# ROUNDS=N        number of rounds (default: 3)
# SECONDS_EACH=N  seconds for each server in each round (default: 4)
# KEYS=N          number of keys (default: 10000)
#
# TAKO=PROGRAM and COMPARE=PROGRAM replace the programs that are otherwise built here. Needs curl, python3 and etcd.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=loadtest/servers.sh
. loadtest/servers.sh
loads=" ${*:-get put swap page counters} "
command -v etcd > /dev/null || {
    echo 'cluster: etcd is missing: install etcd-server' >&2
    exit 1
}

start_tako default ''
read -r -a ports < <(free_ports 6)
members='' etcd=''
for n in 0 1 2; do
    members+=",e$n=http://127.0.0.1:${ports[n + 3]}" etcd+=",127.0.0.1:${ports[n]}"
done
for n in 0 1 2; do
    client=http://127.0.0.1:${ports[n]} peer=http://127.0.0.1:${ports[n + 3]}
    start "etcd$n" etcd --name "e$n" --data-dir "$folder/etcd$n" --initial-cluster "${members#,}" \
        --listen-client-urls "$client" --advertise-client-urls "$client" \
        --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer"
done
for n in 0 1 2; do await "etcd$n" "http://127.0.0.1:${ports[n]}/health"; done

servers=("Tako=http://$nodes" "etcd=etcd://${etcd#,}" "Tako, through the proxy=http://$proxy")
load() { # NAME TITLE WHAT OPTION…
    [[ $loads == *" $1 "* ]] || return 0
    printf '\n%s\n\n' "$2"
    shift 2
    "$compare" "$@" --rounds "${ROUNDS:-3}" --seconds "${SECONDS_EACH:-4}" "${servers[@]}"
}

echo "== $(nproc) processors; $(etcd --version | head -n 1); 1 KiB values, ${KEYS:=10000} keys, 64 clients"
"$compare" set-all --keys "$KEYS" "${servers[@]:0:2}"
await_steps "$nodes"
load get get get --filled --all-keys --keys "$KEYS"
load page 'a page of 50 keys' scan --filled --all-keys --keys "$KEYS"
load put put set --filled --all-keys --keys "$KEYS"
load swap 'compare-and-set, each client on a key of its own' swap --filled
servers=("Tako=memcached://$memcached")
for counters in 1 32; do
    load counters "incr by 32 clients through the proxy, counters: $counters" incr --connections 32 --keys "$counters"
done
