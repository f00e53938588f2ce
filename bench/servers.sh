# Starts and stops servers on free loopback ports, for the scripts that source it. Needs python3 and redis-cli.
#
# The Flotilla binary is BINARY; default: target/release/flotilla (or below CARGO_TARGET_DIR). Data and logs are in
# $scratch, below TMPDIR. It is removed at the end, unless KEEP is set.
# shellcheck shell=bash

target=${CARGO_TARGET_DIR:-$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)/target}
binary=${BINARY:-$target/release/flotilla}
scratch=$(mktemp -d)
# Of the running servers, from 0: Redis ports, admin ports, process ids.
ports=() admin_ports=() pids=()

# need PROGRAM HINT
need() {
    command -v "$1" >/dev/null || {
        echo "$1 is missing: $2" >&2
        exit 2
    }
}

need_flotilla() { need "$binary" "run cargo build --release, or set BINARY"; }

# free_ports COUNT: below the ports of outgoing connections, which could take that of a server while it is down.
free_ports() {
    python3 - "$1" <<'PYTHON'
import random, socket, sys
found = []
for port in random.sample(range(12000, 32000), 1000):
    with socket.socket() as attempt:
        try:
            attempt.bind(("127.0.0.1", port))
        except OSError:
            continue
    found.append(port)
    if len(found) == int(sys.argv[1]):
        break
print(*found)
PYTHON
}

# start_redis ARGUMENTS...: a new Redis.
start_redis() {
    ports=("$(free_ports 1)") admin_ports=()
    server_arguments=("$@")
    mkdir -p "$scratch/data"
    start_server 0
    await_server 0
}

# start_flotilla NODES ARGUMENTS...: a new cluster, whose shards stay as the arguments make them.
start_flotilla() {
    local count=$1 free node peers=
    shift
    read -ra free <<<"$(free_ports $((3 * count)))"
    ports=("${free[@]:0:count}") admin_ports=("${free[@]:count:count}")
    for node in "${!ports[@]}"; do peers+=,$((node + 1))=127.0.0.1:${free[2 * count + node]}; done
    server_arguments=(--peers "${peers#,}" "$@")
    for node in "${!ports[@]}"; do start_server "$node"; done
    for node in "${!ports[@]}"; do await_server "$node"; done
}

# start_server INDEX: also after kill_server, with the data that it had.
start_server() {
    if [ "${#admin_ports[@]}" -eq 0 ]; then
        redis-server --bind 127.0.0.1 --port "${ports[$1]}" --dir "$scratch/data" --save '' \
            "${server_arguments[@]}" >>"$scratch/redis.log" 2>&1 &
    else
        "$binary" serve --node-id $(($1 + 1)) --data-dir "$scratch/data/$1" --resp-addr "127.0.0.1:${ports[$1]}" \
            --admin-addr "127.0.0.1:${admin_ports[$1]}" "${server_arguments[@]}" >>"$scratch/node$(($1 + 1)).log" 2>&1 &
    fi
    pids[$1]=$!
}

# await_server INDEX: until it answers a read of all shards.
await_server() {
    local deadline=$((SECONDS + 120))
    until [[ $(timeout 20 redis-cli -p "${ports[$1]}" dbsize 2>/dev/null) =~ ^[0-9]+$ ]]; do
        if ! kill -0 "${pids[$1]}" 2>/dev/null || [ "$SECONDS" -gt "$deadline" ]; then
            echo "server $(($1 + 1)) is not ready:" >&2
            tail -n 20 "$scratch"/*.log >&2
            exit 2
        fi
        sleep 0.1
    done
}

# kill_server INDEX
kill_server() {
    { kill -9 "${pids[$1]}" && wait "${pids[$1]}"; } 2>/dev/null || true
    unset "pids[$1]"
}

# Also removes their data.
stop_servers() {
    local index
    for index in "${!pids[@]}"; do kill_server "$index"; done
    rm -rf "$scratch/data"
}

clean_up() {
    stop_servers
    if [ -n "${KEEP:-}" ]; then echo "Logs are in $scratch" >&2; else rm -rf "$scratch"; fi
}
trap clean_up EXIT
