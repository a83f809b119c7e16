#!/bin/sh
# Makes what tests/process/upgrade.rs opens: folders and store of a cluster that a release left, killed
# right after its last writes.
#
#   make.sh PROGRAM NAME    with the program of the release, such as NAME=4ef743b
#
# A release with SQL also gets segments, and two nodes that join. One with the log instead gets a past:
# marks, times and a cursor, which are kept in the folder `past`. From 0.3.0 on, it also gets shards, a vector
# index, a purge, a revert, and a backup with writes from the log.
#
# Not here: the setting `files`, whose URL would name a folder of this machine. flatbuf/codec/golden has such heads.
set -eu
program=$(realpath "$1")
out=$(realpath "$(dirname "$0")")/$2.tar.gz
work=$(mktemp -d)
started=''
# shellcheck disable=SC2086  # $started is a list, and grows
trap 'kill -9 $started 2> /dev/null || true; rm -rf "$work"' EXIT
cd "$work"
n1='n1: [127.0.0.1, 27411, 27421]' n2='n2: [127.0.0.1, 27412, 27422]' n3='n3: [127.0.0.1, 27413, 27423]'
if "$program" sql --help > /dev/null 2>&1; then
    machines='a b' layout="{hash: {buckets_per_key: 3}, buckets: {b1: {$n1}, b2: {$n2}, b3: {$n3}}}"
else
    machines='' layout="{hash: {buckets_per_key: 1}, buckets: {b1: {$n1, $n2, $n3}}}"
fi
has_sql=$machines settings=''
if "$program" ctl revert --help > /dev/null 2>&1; then
    # The windows are 50 years long, so that the past stays within them as the archive grows old.
    machines='' settings='history: 18250d
segment_history: 18250d
changes: 18250d'
fi
has_shards=yes
case $("$program" --version) in 'tako 0.'[12].*) has_shards='' ;; esac
cat > cluster.yaml << YAML
$settings
active_deployment: d
coordinators: {c1: [127.0.0.1, 27400]}
partitions: 4
snapshot: {interval: 1s}
deployments: {d: $layout}
YAML
"$program" cluster cluster.yaml -p 27480 --var var > log 2>&1 &
started=$!
wait_for() { # COMMAND…
    tries=0
    until "$@"; do
        tries=$((tries + 1))
        [ "$tries" -lt 1200 ] || { cat log >&2; exit 1; }
        sleep 0.1
    done
}
wait_for grep -q 'is ready' log
at=http://127.0.0.1:27480
has_settled() { # NODE
    curl -sS -o answer "$at/cluster" && grep -q "\"$1\"" answer && grep -q '"migration": *null' answer
}
count=0
for machine in $machines; do
    "$program" node --join 127.0.0.1:27400 --var "$machine" --store var/store >> log 2>&1 &
    started="$started $!" count=$((count + 1))
    wait_for has_settled "j$count"
done
sql() { # SEGMENT SCRIPT
    [ -z "$has_sql" ] || curl -sSf -o answer -d "$2" "$at/sql/$1"
}
put() { # PATH VALUE [HEADER]
    curl -sSf -o answer -X PUT -H "${3:-content-type: text/plain}" -d "$2" "$at/$1"
}
for n in 1 2 3 4 5 6 7 8; do put "values/covered-$n" "covered $n"; done
put values/typed '{"a": 1}' 'content-type: application/json'
put 'values/a%20b%2Bc' 'spaces and signs'
put values/rewritten old
put values/gone 'to be deleted'
put store/siblings one
curl -sSf -o answer -X DELETE "$at/values/gone"
# Large enough for parts, which several commits leave in several runs.
sql shop 'CREATE TABLE books (id INTEGER PRIMARY KEY, title TEXT); CREATE INDEX by_title ON books (title)'
for n in 1 2 3 4; do
    sql shop "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 1000)
        INSERT INTO books (title) SELECT printf('book %d of batch $n %.100c', i, '.') FROM c"
done
sql gone 'CREATE TABLE t (x)'
[ -z "$has_sql" ] || curl -sSf -o answer -X DELETE "$at/segments/gone"
if [ -n "$has_shards" ]; then
    # 68 MB, which VACUUM writes as two shards. Zeros keep the archive small.
    sql large 'CREATE TABLE t (id INTEGER PRIMARY KEY, x)'
    for _ in $(seq 17); do
        sql large 'WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 40)
            INSERT INTO t (x) SELECT zeroblob(100000) FROM c'
    done
    sql large VACUUM
    sql large "UPDATE t SET x = 'above the shards' WHERE id IN (1, 680)"
    sql vectors "CREATE TABLE t (x F32_BLOB(2)); CREATE INDEX near ON t (libsql_vector_idx(x));
        INSERT INTO t VALUES (vector32('[1, 0]')), (vector32('[0, 1]'))"
    sql purged 'CREATE TABLE t (x)'
    curl -sSf -o answer -X DELETE "$at/segments/purged?purge"
    put values/reverted first
fi
# Until steps or flushes have brought all of it into the store.
sleep 5
keep_time() { # NAME
    # A state has the writes that were flushed before its time, and a segment's time is exact to the second.
    sleep 4
    date +%s%6N > "past/$1"
    sleep 2
}
if [ -n "$settings" ]; then
    mkdir past
    put values/past/changed first
    put values/past/deleted first
    sql diary "CREATE TABLE t (x); INSERT INTO t VALUES ('first')"
    curl -sSf -o answer -X POST "$at/segments/diary?mark=first"
    keep_time first
    for feed in values segments; do
        curl -sSf "$at/changes/?$([ $feed = values ] && echo prefix=past/ || echo segments)" |
            sed -n 's/.*"cursor":"\([^"]*\)".*/\1/p' > "past/cursor-of-$feed"
    done
    put values/past/changed second
    curl -sSf -o answer -X DELETE "$at/values/past/deleted"
    sql diary "UPDATE t SET x = 'second'"
    # A backup takes a step of each partition. Later writes are only in the log and in the journals.
    "$program" ctl backup create second --store var/store -c 127.0.0.1:27400
    put values/past/logged 'only in the log'
    sql diary "UPDATE t SET x = 'logged'"
    keep_time logged
fi
if [ -n "$has_shards" ]; then
    put values/reverted mistake
    keep_time mistake
    "$program" ctl revert --key reverted --at "$(cat past/first)" --store var/store -c 127.0.0.1:27400
    "$program" ctl backup create logged --no-step --store var/store -c 127.0.0.1:27400
fi
put values/rewritten new
for n in 1 2 3 4 5 6 7 8; do put "values/open-$n" "open $n"; done
sql shop "UPDATE books SET title = 'changed last' WHERE id = 1"
sql tiny "CREATE TABLE t (x); INSERT INTO t VALUES ('only in journals')"
# shellcheck disable=SC2046,SC2086  # lists of process ids
kill -9 $(cat var/run/*.pid) $started
wait
# Copies of tables are a cache.
rm -rf var/run var/log ./*/data/*/cache
if grep -rlF "$work" var; then
    echo "make.sh: the files above name a folder of this machine, so no archive was made" >&2
    exit 1
fi
# shellcheck disable=SC2086  # a list of folders
tar --sparse --owner=0 --group=0 --numeric-owner -czf "$out" var $machines ${settings:+past}
ls -l "$out"
