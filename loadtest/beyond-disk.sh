#!/usr/bin/env bash
# Reads a hot set from two default clusters in turn: one whose data are five times `cache.disk`, and one whose data
# fit. The hot set is every tenth key, and exceeds the record cache. The store is MinIO, with 30 ms added to each
# request.
#
# Prints the time of the first pass over the hot set, a table of the warm rates, and the store's requests for each read.
#
#   loadtest/beyond-disk.sh
#
# DATA_MIB=N      size of all values (default: 1000)
# VALUE_BYTES=N   size of a value (default: 16384)
# ROUNDS=N        number of rounds (default: 3)
# SECONDS_EACH=N  seconds for each cluster in each round (default: 4)
#
# TAKO=PROGRAM and COMPARE=PROGRAM replace the programs that are otherwise built here. Needs curl, python3, and MinIO
# or Go.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=loadtest/servers.sh
. loadtest/servers.sh
mib=${DATA_MIB:-1000} bytes=${VALUE_BYTES:-16384}
data=(--keys $((mib * 1024 * 1024 / bytes)) --value-bytes "$bytes")

read -r minio delayed < <(free_ports 2)
export AWS_ENDPOINT=http://127.0.0.1:$delayed AWS_ALLOW_HTTP=true AWS_REGION=us-east-1
export AWS_ACCESS_KEY_ID=tako AWS_SECRET_ACCESS_KEY=only-on-loopback
# MinIO treats a folder in its drive as a bucket.
mkdir -p "$folder/drive/tako"
start minio env MINIO_ROOT_USER=tako MINIO_ROOT_PASSWORD="$AWS_SECRET_ACCESS_KEY" MINIO_BROWSER=off MINIO_UPDATE=off \
    "$(examples/minio/get-minio.sh)" server --quiet --address "127.0.0.1:$minio" "$folder/drive"
start delay loadtest/delay.py "$delayed" "$minio" 30
await minio "$AWS_ENDPOINT/minio/health/ready"

servers=() clusters=()
for name in beyond fits; do
    disk=$((mib * 3))
    [[ $name == fits ]] || disk=$((mib / 5))
    # Each node's record cache holds a twentieth of the hot set.
    start_tako "$name" "cache: {disk: ${disk}MiB, records: $((mib * 1024 / 200))KiB, memory: 4MiB}" --store "s3://tako/$name"
    servers+=("disk of ${disk} MiB=http://$proxy") clusters+=("$nodes")
    "$compare" set-all "${data[@]}" "${servers[-1]}"
    await_steps "$nodes"
done
# Waits for the compactions, after which the tables stay.
for nodes in "${clusters[@]}"; do
    before=-1
    until now=$(metric "$nodes" tako_store_requests_total) && ((now == before)); do
        before=$now
        sleep 15
    done
done

echo "== $(nproc) processors; $mib MiB in values of $bytes bytes, 64 clients"
for server in "${servers[@]}"; do
    since=$SECONDS
    "$compare" get-all "${data[@]}" --every 10 "$server"
    echo "${server%%=*}: the first pass took $((SECONDS - since)) s"
done
read_hot() { "$compare" get --all-keys --filled "${data[@]}" --every 10 "$@" "${servers[@]}"; }
# Any replica may be asked for a key, so each of them has to become warm.
read_hot --rounds 1 --seconds 10 > /dev/null 2>&1
count() { metric "${clusters[0]}" "$1"; }
requests=$(count tako_store_requests_total) hits=$(count tako_hybrid_cache_hits_total)
dropped=$(count tako_table_copies_dropped_total)
echo
read_hot --rounds "${ROUNDS:-3}" --seconds "${SECONDS_EACH:-4}"
printf '\n%s: %s store requests, %s hits of the hybrid cache, %s copies dropped\n' "${servers[0]%%=*}" \
    $(($(count tako_store_requests_total) - requests)) $(($(count tako_hybrid_cache_hits_total) - hits)) \
    $(($(count tako_table_copies_dropped_total) - dropped))
