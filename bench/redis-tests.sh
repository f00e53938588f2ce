#!/usr/bin/env bash
# Runs the tests of Redis 7.0 in their external mode against a Redis and against Flotilla, and counts what passes.
#
#   bench/redis-tests.sh SOURCE [UNIT ...]
#
#   SOURCE  a folder with the source of Redis 7.0, such as that of `apt-get source redis` in Debian 12; it is only read
#   UNIT    such as type/hash or sort; default: those of data types, keys, transactions and messages
#
# Needs tclsh and redis-server 7.0. BINARY and KEEP: see servers.sh. CLUSTERS lists nodes:shards, with 1 or 8 shards;
# default: "1:1 3:8". Results and logs are left in target/redis-tests. Those of Redis are used again until they are removed.
#
# Each unit runs twice against Redis: as it is, and restricted as it then is against Flotilla (see redis-tests.tcl).
# So Redis decides which tests count, and no list of names does:
#
#   tests      pass on Redis as it is. Those that Redis skips in external mode are in no column.
#   internals  of these, tagged as needing DEBUG, PFDEBUG, replication, SAVE or maxmemory; not run against Flotilla
#   settings   of the others, those that Redis no longer passes when restricted
#   Redis      the rest
#   N:S        of the rest, those that pass on N nodes of Flotilla with S shards. The others are listed below the table.
#
# The exit code is 1 unless these others are those in the file KNOWN_FAILURES, such as redis-tests-known.txt; default: none.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=bench/servers.sh
. "$here/servers.sh"

if [ ! -f "${1:-}/tests/test_helper.tcl" ]; then
    echo "usage: $0 SOURCE [UNIT ...], where SOURCE has the tests of Redis 7.0" >&2
    exit 2
fi
need tclsh "install the Debian package tcl"
need redis-server "install the Debian package redis-server"
need_flotilla
cp -r "$1/tests" "$scratch/"
mkdir -p "$scratch/tests/tmp"
cat "$here/redis-tests.tcl" >>"$scratch/tests/support/util.tcl"
shift
units=("$@")
if [ $# -eq 0 ]; then
    units=(type/{hash,set,zset,list,list-2,list-3,stream,stream-cgroups}
        sort scan keyspace expire multi bitops bitfield hyperloglog geo pubsub tracking)
fi
read -ra clusters <<<"${CLUSTERS:-1:1 3:8}"
mkdir -p "$target/redis-tests"
results=$(cd "$target/redis-tests" && pwd)

internals="-needs:debug -needs:pfdebug -needs:repl -needs:save -needs:config-maxmemory"
# The tests use database 9. These keys part the sources and destinations of most commands with several keys.
splits=$(printf '\\xff\\xffredis\\x09%s,' b e list2 mylist2 set2 t zsetb)

# run_unit UNIT RUN RESTRICTED: against the first server, which it then stops.
run_unit() {
    local file=$results/${1//\//-}.$2
    # This one needs the server's process id. In external mode it fails, and leaves a setting that fails six more.
    local options=(--skiptest "SRANDMEMBER with a dict containing long chain")
    if [ "$3" -eq 1 ]; then options+=(--tags "$internals" --ignore-digest); fi
    echo "$1: $2" >&2
    : >"$scratch/results"
    (cd "$scratch" && RESULTS=results RESTRICTED=$3 tclsh tests/test_helper.tcl --host 127.0.0.1 --port "${ports[0]}" \
        --baseport "$(free_ports 1)" --single "unit/$1" --durable --no-latency "${options[@]}") >"$file.log" 2>&1 || true
    mv "$scratch/results" "$file"
    stop_servers
}

for unit in "${units[@]}"; do
    if [ ! -s "$results/${unit//\//-}.restricted" ]; then
        start_redis --enable-debug-command local --enable-protected-configs local
        run_unit "$unit" redis 0
        start_redis
        run_unit "$unit" restricted 1
    fi
    for cluster in "${clusters[@]}"; do
        case ${cluster#*:} in
        1) start_flotilla "${cluster%:*}" ;;
        8) start_flotilla "${cluster%:*}" --split-at "${splits%,}" ;;
        *) echo "CLUSTERS: $cluster has neither 1 nor 8 shards" >&2 && exit 2 ;;
        esac
        run_unit "$unit" "$cluster" 1
    done
done

python3 "$here/redis-tests.py" "$results" "${clusters[*]}" "${units[@]}"
