#!/usr/bin/env bash
# Measures writes to counters, hashes, sorted sets, lists and sets with redis-benchmark: Flotilla beside one synced Redis.
#
#   bench/collections.sh [REQUESTS [ROUNDS]]
#   NODES=1 CLIENTS=48 PIPELINE=16 bench/collections.sh 300000
#
#   REQUESTS  per test; default: 100000
#   ROUNDS    default: 3. In each, Flotilla and then Redis start empty and run all tests. Figures are medians.
#
# Needs redis-server and redis-benchmark (Debian: redis-server). BINARY and KEEP: see servers.sh. TMPDIR has to be on the
# disk that is to be measured. CLIENTS: connections; default: 255. PIPELINE: requests in flight on each; default: 1.
# NODES: 1 or 3; default: 3.
#
# Flotilla has one shard, and Redis `appendfsync always`. Three processes share the connections, and are spread over the nodes.
# "many" are 10,000 keys, which get about ten elements each by default; "hot" is one key that gets them all. Fields and
# members are random, so that nearly every request adds one. Values have 64 bytes. LPOP takes what LPUSH has left; on many
# keys about a sixth of the requests find their list empty. SET is there for comparison.
#
# ops/s: all requests over the time from the first start to the last end.
# CPU: user and system time of all servers during that time, from /proc, in microseconds per request.
# share: Flotilla's ops/s over those of Redis.
set -euo pipefail
# shellcheck source=bench/servers.sh
. "$(dirname "$0")/servers.sh"

requests=$((${1:-100000} / 3 * 3))
rounds=${2:-3}
need redis-server "install the Debian package redis-server"
need redis-benchmark "install the Debian package redis-tools"
need_flotilla

value=$(printf 'v%.0s' {1..64})
tests=(SET INCR HSET ZADD LPUSH LPOP SADD)

# User and system time of all servers, in clock ticks.
server_ticks() {
    local pid
    for pid in "${pids[@]}"; do sed 's/.*) //' "/proc/$pid/stat"; done | awk '{ sum += $12 + $13 } END { print sum }'
}

# measure SERVER TEST KEYS: adds a line to the files of its figures.
measure() {
    local key=$2:hot range=1000000000 random=__rand_int__ arguments runners=() index before begin
    # redis-benchmark has one range for all random numbers of a request.
    if [ "$3" = many ]; then key=$2:$random range=10000; fi
    case $2 in
    SET | LPUSH) arguments=("$key" "$value") ;;
    INCR) arguments=("$key") ;;
    HSET) arguments=("$key" "field:$random" "$value") ;;
    ZADD) arguments=("$key" "$random" "member:$random") ;;
    LPOP) arguments=("${key/LPOP/LPUSH}") ;;
    SADD) arguments=("$key" "member:$random") ;;
    esac
    before=$(server_ticks)
    begin=$(date +%s%N)
    for index in 0 1 2; do
        redis-benchmark -h 127.0.0.1 -p "${ports[index % ${#ports[@]}]}" -c $((${CLIENTS:-255} / 3)) -P "${PIPELINE:-1}" \
            -n $((requests / 3)) -r "$range" --csv "$2" "${arguments[@]}" >"$scratch/out.$index" 2>&1 &
        runners+=($!)
    done
    for index in 0 1 2; do
        # It ends at the first error reply.
        if ! wait "${runners[index]}" || grep -qi 'error from server' "$scratch/out.$index"; then
            cat "$scratch/out.$index" >&2
            exit 1
        fi
    done
    echo $((requests * 1000000000 / ($(date +%s%N) - begin))) >>"$scratch/$1.$2.$3.rate"
    awk -v ticks=$(($(server_ticks) - before)) -v hz="$(getconf CLK_TCK)" -v n="$requests" \
        'BEGIN { print ticks / hz * 1e6 / n }' >>"$scratch/$1.$2.$3.cpu"
}

# measure_all SERVER: also stops it.
measure_all() {
    local test keys
    for test in "${tests[@]}"; do
        for keys in many hot; do measure "$1" "$test" "$keys"; done
    done
    stop_servers
}

median() { sort -g "$scratch/$1" | awk '{ all[NR] = $1 } END { print (all[int((NR + 1) / 2)] + all[int(NR / 2) + 1]) / 2 }'; }

for ((round = 1; round <= rounds; round++)); do
    echo "round $round of $rounds" >&2
    FLOTILLA_PLACEMENT__SPLIT_LOAD=0 start_flotilla "${NODES:-3}"
    measure_all flotilla
    start_redis --appendonly yes --appendfsync always --auto-aof-rewrite-percentage 0
    measure_all redis
done

printf '%-6s %-5s %15s %8s %12s %8s %6s\n' test keys 'Flotilla ops/s' CPU 'Redis ops/s' CPU share
for test in "${tests[@]}"; do
    for keys in many hot; do
        ours=$(median "flotilla.$test.$keys.rate") theirs=$(median "redis.$test.$keys.rate")
        printf '%-6s %-5s %15.0f %8.1f %12.0f %8.1f %6.2f\n' "$test" "$keys" \
            "$ours" "$(median "flotilla.$test.$keys.cpu")" "$theirs" "$(median "redis.$test.$keys.cpu")" \
            "$(awk -v ours="$ours" -v theirs="$theirs" 'BEGIN { print ours / theirs }')"
    done
done
