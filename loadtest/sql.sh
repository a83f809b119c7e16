#!/usr/bin/env bash
# Compares transactions on a segment with dqlite, SQLite and Litestream, on this machine and in turn.
#
# 1. Commits of one row, by one client and by many: three Tako nodes, three dqlite nodes, and SQLite on a file
#    with a sync for each commit. All use the table of dqlite's benchmark, with random keys of 32 bytes.
#    dqlite's client talks to the leader. So Tako is asked at the segment's writer, and also through a proxy.
# 2. Lost commits after the writer is killed and its disk is gone: Tako goes on with the other two nodes, SQLite is
#    restored from the folder to which Litestream copied it.
#
#   loadtest/sql.sh
#
# ROUNDS=N (default: 3) and SECONDS_EACH=N (default: 5) set the length, VALUE_BYTES=N (default: 256) that of a row.
# TAKO=PROGRAM replaces the program that is otherwise built here. Peers that are not installed are skipped:
# dqlite (Debian's go-dqlite) and Litestream (conda-forge). Needs wrk, curl and python3.
set -euo pipefail
cd "$(dirname "$0")/.."
tako=$(realpath "${TAKO:-target/release/tako}")
[[ -n ${TAKO:-} ]] || cargo build --quiet --release --package tako
rounds=${ROUNDS:-3} seconds=${SECONDS_EACH:-5}
export VALUE_BYTES=${VALUE_BYTES:-256} TABLE='CREATE TABLE IF NOT EXISTS t (key TEXT, value TEXT, UNIQUE(key))'
folder=$(mktemp -d)
pids=()
stop() {
    ((${#pids[@]} == 0)) || kill "${pids[@]}" 2> /dev/null || true
    wait
    pids=()
}
trap 'stop; rm -rf "$folder"' EXIT
there() {
    command -v "$1" > /dev/null && return
    echo "sql: SKIPPED $1, BECAUSE IT IS NOT INSTALLED" >&2
    return 1
}
ports() { # COUNT
    python3 -c '
import socket, sys
held = [socket.create_server(("127.0.0.1", 0)) for _ in range(int(sys.argv[1]))]
print(*(one.getsockname()[1] for one in held))' "$1"
}

# Commits rows until the time is over. Prints the number of commits, and their median time in milliseconds.
cat > "$folder/commit.py" << 'END'
import http.client, os, sqlite3, statistics, sys, threading, time

kind, place, seconds = sys.argv[1], sys.argv[2], float(sys.argv[3])
clients = int(sys.argv[4]) if sys.argv[4:] else 1
half = int(os.environ["VALUE_BYTES"]) // 2

def to_tako():
    connection = http.client.HTTPConnection("127.0.0.1", int(place))

    def run(sql):
        connection.request("POST", "/sql/bench", sql)
        response = connection.getresponse()
        response.read()
        return response.status == 200
    return run

def to_sqlite():
    database = sqlite3.connect(place, isolation_level=None, timeout=60, check_same_thread=False)
    database.execute("PRAGMA journal_mode=WAL")
    database.execute("PRAGMA synchronous=FULL")

    def run(sql):
        database.execute(sql)
        return True
    return run

def commit(run):
    while time.monotonic() < end:
        row = f"INSERT INTO t VALUES ('{os.urandom(16).hex()}', '{os.urandom(half // 2).hex()}{'x' * half}')"
        begun = time.monotonic()
        if run(row):
            times.append(1000 * (time.monotonic() - begun))
            print(len(times), file=sys.stderr, flush=True)

runs = [to_tako() if kind == "tako" else to_sqlite() for _ in range(clients)]
runs[0](os.environ["TABLE"])
times, end = [], time.monotonic() + seconds
threads = [threading.Thread(target=commit, args=[run]) for run in runs]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
print(len(times), round(statistics.median(times), 2))
END

cat > "$folder/commit.lua" << 'END'
local half = tonumber(os.getenv("VALUE_BYTES")) / 2
local function random(length)
    local parts = {}
    for at = 1, length / 8 do parts[at] = bit.tohex(math.random(0, 0xffffffff)) end
    return table.concat(parts)
end
math.randomseed(os.time())
-- The client shares the cores. So all but the key is prepared.
local requests = {}
function init()
    local script = '{"sql": "INSERT INTO t VALUES (?, ?)", "params": ["%s", "%s"]}'
    for at = 1, 4096 do
        local body = script:format(("K"):rep(32), random(half) .. ("x"):rep(half))
        requests[at] = wrk.format("POST", nil, nil, body):gsub(("K"):rep(32), ("%%08x"):rep(4))
    end
end
function request()
    local draw, most = math.random, 0xffffffff
    return requests[draw(4096)]:format(draw(most), draw(most), draw(most), draw(most))
end
function done(summary, latency)
    print(("%d %.2f"):format(summary.requests - summary.errors.status, latency:percentile(50) / 1000))
end
END

start_tako() {
    read -r http1 http2 http3 rpc1 rpc2 rpc3 coordinator proxy < <(ports 8)
    cat > "$folder/cluster.yaml" << END
master_coordinator: c1
coordinators: {c1: [localhost, $coordinator]}
active_deployment: d
deployments:
    d:
        hash: {buckets_per_key: 1}
        buckets: {b1: {n1: [localhost, $http1, $rpc1], n2: [localhost, $http2, $rpc2], n3: [localhost, $http3, $rpc3]}}
END
    "$tako" cluster "$folder/cluster.yaml" --var "$folder/tako" --proxy "$proxy" > "$folder/tako.log" 2>&1 &
    pids+=($!)
    until curl -sf "http://127.0.0.1:$proxy/readyz" > /dev/null; do sleep 0.1; done
}
# dqlite's benchmark begins before the other nodes vote, and commits on one disk until then. So only its last
# seconds count, and all three nodes must vote before these.
try_dqlite() { # CLIENTS; prints the number of commits and their median time
    local one two three port nodes=()
    read -r one two three < <(ports 3)
    rm -rf "$folder"/dqlite*
    local all=127.0.0.1:$one,127.0.0.1:$two,127.0.0.1:$three
    dqlite-benchmark --dir "$folder/dqlite1" --db "127.0.0.1:$one" --driver --cluster "$all" \
        --duration $((seconds + 3)) --workers "$1" --value-size "$VALUE_BYTES" > "$folder/dqlite.log" 2>&1 &
    local driver=$!
    for port in $two $three; do
        sleep 1
        dqlite-benchmark --dir "$folder/dqlite$port" --db "127.0.0.1:$port" --join "127.0.0.1:$one" \
            >> "$folder/dqlite.log" 2>&1 &
        nodes+=($!)
    done
    until [[ $(dqlite -s "127.0.0.1:$one" x .cluster | grep -c voter) == 3 ]] || ! kill -0 "$driver"; do
        sleep 0.3
    done
    local voting
    voting=$(date +%s%N)
    while kill -0 "$driver" 2> /dev/null && ! grep -q 'Benchmark done' "$folder/dqlite.log"; do sleep 0.5; done
    kill "$driver" "${nodes[@]}" 2> /dev/null || true
    python3 - "$folder/dqlite1" "$voting" "$seconds" << 'END'
import pathlib, statistics, sys
commits = []
for file in pathlib.Path(sys.argv[1]).glob("*/results/*exec*"):
    # After a summary, each line has the time of a commit and how long it took.
    rows = (line.split() for line in file.read_text().splitlines())
    commits += [(int(row[0]), float(row[1])) for row in rows if len(row) == 2 and len(row[0]) > 15]
since = max(commits)[0] - int(sys.argv[3]) * 10**9
if since < int(sys.argv[2]):
    sys.exit("sql: dqlite's nodes did not vote in time, so this run does not count")
times = [millis for at, millis in commits if since <= at]
print(len(times), round(statistics.median(times), 2))
END
}
# Sometimes dqlite promotes its last node only after half a minute.
of_dqlite() { # CLIENTS
    for _ in 1 2 3 4 5; do
        try_dqlite "$1" && return
    done
    return 1
}

of_tako() { # PORT CLIENTS; begins with an empty database, as the peers do
    curl -sf -X PUT "http://127.0.0.1:$1/segments/bench" -d ''
    curl -sf "http://127.0.0.1:$1/sql/bench" -d "$TABLE" > /dev/null
    wrk -t1 -c"$2" -d"$seconds" -s "$folder/commit.lua" "http://127.0.0.1:$1/sql/bench" | tail -n 1
}
# Runs a command that prints a count and a median time, shows its figures, and keeps them for `ratio`.
measure() { # NAME COMMAND…
    local figures
    figures=$("${@:2}")
    printf '%-36s %6d/s  p50 %s ms\n' "$1" $((${figures% *} / seconds)) "${figures#* }"
    echo "$figures" >> "$folder/figures of $1"
}
# Prints the median of the rounds' ratios, with the lowest and the highest.
ratio() { # rate|p50 NAME OTHER
    [[ -e "$folder/figures of $3" ]] || return 0
    paste "$folder/figures of $2" "$folder/figures of $3" |
        awk -v of="$1" '{ print (of == "rate" ? $1 / $3 : $2 / $4) }' | sort -g |
        awk -v title="$1 of $2, over $3" '{ all[NR] = $1 } END {
            median = (all[int((NR + 1) / 2)] + all[int(NR / 2) + 1]) / 2
            printf "%s: %.2f (%.2f to %.2f)\n", title, median, all[1], all[NR] }'
}
of_sqlite() { # CLIENTS
    rm -f "$folder"/file.db*
    python3 "$folder/commit.py" sqlite "$folder/file.db" "$seconds" "$1" 2> /dev/null
}
# Waits for Tako's steps, which would slow the next peer down.
await_steps() {
    local port
    for port in $http1 $http2 $http3; do
        for _ in $(seq 300); do
            [[ $(curl -sf "http://127.0.0.1:$port/metrics") != *$'\ntako_uncovered_records 0\n'* ]] || break
            sleep 0.2
        done
    done
    sleep 1
}
changes() { # HTTP PORT
    curl -sf "http://127.0.0.1:$1/metrics" | awk '$1 == "tako_changes_made_total" { print $2 }'
}

start_tako
curl -sf "http://127.0.0.1:$proxy/sql/bench" -d "$TABLE" > /dev/null
# The writer is the node that makes the changes.
read -r _ writer direct < <(for n in 1 2 3; do port=http$n && echo "$(changes "${!port}") n$n ${!port}"; done | sort -rn)
has_dqlite=$(! there dqlite-benchmark || echo yes)
for round in $(seq "$rounds"); do
    echo "== commits of one row, round $round"
    # The machine's speed varies, so Tako runs right after the peer that it is compared with.
    if [[ -n $has_dqlite ]]; then
        measure 'dqlite, 16 clients' of_dqlite 16
        measure 'dqlite, 1 client' of_dqlite 1
    fi
    measure 'Tako, 1 client' of_tako "$direct" 1
    measure 'Tako, 1 client, through a proxy' of_tako "$proxy" 1
    await_steps
    measure 'SQLite, one disk, 1 client' of_sqlite 1
    measure 'SQLite, one disk, 64 clients' of_sqlite 64
    measure 'Tako, 64 clients' of_tako "$direct" 64
    measure 'Tako, 64 clients, through a proxy' of_tako "$proxy" 64
    await_steps
done
echo '== ratios: the median of the rounds, and their range'
ratio p50 'Tako, 1 client' 'dqlite, 1 client'
ratio p50 'Tako, 1 client, through a proxy' 'dqlite, 1 client'
ratio rate 'Tako, 64 clients' 'dqlite, 16 clients'
ratio rate 'Tako, 64 clients' 'SQLite, one disk, 64 clients'
ratio rate 'Tako, 64 clients' 'SQLite, one disk, 1 client'

echo '== commits that were answered and are lost after the writer and its disk are gone'
count_rows() {
    curl -sf "http://127.0.0.1:$proxy/sql/bench?format=csv" -d 'SELECT count(*) FROM t' | tail -n 1 | tr -d '\r'
}
before=$(count_rows)
python3 "$folder/commit.py" tako "$proxy" 30 > /dev/null 2> "$folder/answered" &
client=$!
sleep 3
kill -9 "$(cat "$folder/tako/run/$writer.pid")"
rm -rf "$folder/tako/data/$writer"
sleep 2
kill "$client" 2> /dev/null || true
answered=$(tail -n 1 "$folder/answered")
lost=$((before + answered - $(count_rows)))
echo "Tako, $writer killed and emptied: $((lost < 0 ? 0 : lost)) of $answered lost"
if there litestream; then
    rm -f "$folder"/copied.db*
    python3 "$folder/commit.py" sqlite "$folder/copied.db" 30 > /dev/null 2> "$folder/answered" &
    client=$!
    sleep 0.5
    litestream replicate "$folder/copied.db" "file://$folder/replica" > "$folder/litestream.log" 2>&1 &
    copier=$!
    sleep 4.5
    kill -9 "$client" "$copier"
    wait "$client" "$copier" 2> /dev/null || true
    rm -f "$folder"/copied.db*
    litestream restore -o "$folder/restored.db" "file://$folder/replica" > "$folder/restore.log" 2>&1 || true
    rows=$(tail -n 1 "$folder/answered")
    found=$(python3 -c "import sqlite3; print(*sqlite3.connect('$folder/restored.db').execute('SELECT count(*) FROM t').fetchone())" 2> /dev/null || echo 0)
    echo "SQLite with Litestream: $((rows - found)) of $rows lost"
fi
