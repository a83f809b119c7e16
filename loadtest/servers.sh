# shellcheck shell=bash disable=SC2034  # the scripts that include this file use its variables
# Starts servers for cluster.sh and beyond-disk.sh, on free ports and with their data in a temporary `folder`. They
# stop when the script ends.

tako=${TAKO:-target/release/tako} compare=${COMPARE:-target/release/examples/compare}
[[ -n ${TAKO:-} ]] || cargo build --quiet --release --package tako
[[ -n ${COMPARE:-} ]] || cargo build --quiet --release --package tako-loadtest --example compare

folder=$(mktemp -d)
pids=()
stop() {
    # The last one first, because it may need those before it while it stops.
    local at
    for ((at = ${#pids[@]} - 1; at >= 0; at--)); do
        kill "${pids[at]}" 2> /dev/null || true
        wait "${pids[at]}" || true
    done
    rm -rf "$folder"
}
trap stop EXIT

free_ports() { # COUNT
    python3 -c '
import socket, sys
held = [socket.create_server(("127.0.0.1", 0)) for _ in range(int(sys.argv[1]))]
print(*(one.getsockname()[1] for one in held))' "$1"
}

start() { # NAME COMMAND…
    "${@:2}" > "$folder/$1.log" 2>&1 &
    pids+=($!)
}

await() { # NAME URL
    for _ in $(seq 600); do
        curl -sf -o /dev/null "$2" && return
        sleep 0.1
    done
    echo "$1 did not start within a minute; the end of its log:" >&2
    tail -5 "$folder/$1.log" >&2
    exit 1
}

# Starts the default cluster with further lines of configuration. Sets `nodes` (their addresses, with commas between
# them), `proxy` and `memcached`.
start_tako() { # NAME CONFIGURATION [OPTION…]
    local p
    read -r -a p < <(free_ports 9)
    cat > "$folder/$1.yaml" << END
$2
active_deployment: local
coordinators: {c1: [127.0.0.1, ${p[8]}]}
deployments:
    local:
        hash: {buckets_per_key: 1}
        buckets:
            b1: {n1: [127.0.0.1, ${p[0]}, ${p[3]}], n2: [127.0.0.1, ${p[1]}, ${p[4]}], n3: [127.0.0.1, ${p[2]}, ${p[5]}]}
END
    nodes=127.0.0.1:${p[0]},127.0.0.1:${p[1]},127.0.0.1:${p[2]} proxy=127.0.0.1:${p[6]} memcached=127.0.0.1:${p[7]}
    start "$1" "$tako" cluster "$folder/$1.yaml" --var "$folder/$1" --proxy "${p[6]}" --memcached "${p[7]}" "${@:3}"
    await "$1" "http://$proxy/readyz?replicas=all"
}

# The sum of a metric over nodes.
metric() { # NODES NAME
    local node
    for node in ${1//,/ }; do curl -sf "http://$node/metrics"; done |
        awk -v name="$2" 'index($0, name) == 1 { sum += $NF } END { printf "%.0f\n", sum }'
}

# Waits until steps have brought all records into the store.
await_steps() { # NODES
    for _ in $(seq 600); do
        (($(metric "$1" 'tako_uncovered_records ') > 0)) || return 0
        sleep 1
    done
    echo 'the steps did not end within ten minutes' >&2
    exit 1
}
