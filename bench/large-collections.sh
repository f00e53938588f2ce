#!/usr/bin/env bash
# Loads, reads, trims and deletes one large collection of each type: one node beside one synced Redis.
#
#   bench/large-collections.sh [ELEMENTS ...]     multiples of 1000; default: 100000 1000000 10000000
#
# Needs redis-server. BINARY and KEEP: see servers.sh. TMPDIR has to be on the disk that is to be measured.
# TYPES: default: "list hash set zset stream". SERVERS: default: "flotilla redis". Each collection gets a new server.
#
#   load    1,000 elements of 16 bytes with each round trip; fields and stream entries also have a value
#   read    all, 1,000 at a time
#   trim    nine tenths: with one command, or for hashes and sets 1,000 at a time, as a scan finds them
#   delete  the rest
#
#   seconds, CPU  until the last reply; CPU is the server's user and system time in seconds
#   all CPU       until the server has been idle for IDLE_SECONDS; default: 3. A "+" means that it was not within ten minutes.
#   peak MiB      the server's most resident memory until then
#   wait ms       the longest GET or SET of another key until then. These come every 20 ms, and are part of the CPU time.
set -euo pipefail
here=$(dirname "$0")
# shellcheck source=bench/servers.sh
. "$here/servers.sh"
need redis-server "install the Debian package redis-server"
need_flotilla
if [ $# -eq 0 ]; then set -- 100000 1000000 10000000; fi

printf '%-7s %9s %-9s %-7s %8s %8s %8s %9s %8s\n' type elements server phase seconds CPU 'all CPU' 'peak MiB' 'wait ms'
failed=0
for elements in "$@"; do
    for type in ${TYPES:-list hash set zset stream}; do
        for server in ${SERVERS:-flotilla redis}; do
            case $server in
            flotilla) FLOTILLA_PLACEMENT__SPLIT_LOAD=0 start_flotilla 1 ;;
            redis) start_redis --appendonly yes --appendfsync always --auto-aof-rewrite-percentage 0 ;;
            *) echo "SERVERS: $server is neither flotilla nor redis" >&2 && exit 2 ;;
            esac
            python3 "$here/large-collections.py" "$type" "$elements" "$server" "${ports[0]}" "${pids[0]}" || failed=1
            stop_servers
        done
    done
done
exit "$failed"
