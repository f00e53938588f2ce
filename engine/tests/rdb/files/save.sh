#!/usr/bin/env bash
# Saves a fixture with a real Redis or Valkey.
#
#   save.sh SERVER COMMANDS FILE [OPTION...]
#
#   save.sh redis-server commands.txt redis-7.0.rdb
#   save.sh redis-server commands.txt redis-7.2.rdb --maxmemory-policy allkeys-lru
#   save.sh redis-server commands.txt redis-7.4.rdb --maxmemory-policy allkeys-lfu
#   save.sh redis-server extras.txt redis-8.8-extras.rdb --cluster-enabled yes --cluster-port 16390
#
# The policies add a record to each key, and a cluster one to each slot. extras.txt has what Flotilla lacks; Valkey refuses
# some of its commands too.
set -euo pipefail

folder=$(mktemp -d)
# Port 0 leaves only the Unix socket. A cluster also listens on its --cluster-port.
"$1" --port 0 --bind 127.0.0.1 --unixsocket "$folder/socket" --dir "$folder" --save '' --list-compress-depth 1 "${@:4}" >"$folder/log" &
trap 'kill $!; wait; rm -r "$folder"' EXIT
ask() { redis-cli -s "$folder/socket" "$@"; }
until ask PING &>/dev/null; do kill -0 $!; sleep 0.1; done
if [ "$(ask CLUSTER ADDSLOTSRANGE 0 16383)" = OK ]; then
    until [[ $(ask CLUSTER INFO) == *cluster_state:ok* ]]; do sleep 0.1; done
fi
ask <"$2" | grep -a '^ERR' || true
ask SAVE
cp "$folder/dump.rdb" "$3"
