#!/usr/bin/env bash
# Runs job queues while their servers get `kill -9`, and checks that every acknowledged job is done.
#
#   bench/libraries/kills.sh [SERVERS [KILLS]]
#
#   SERVERS  1 or 8        three nodes of Flotilla with so many shards; default: 8
#            redis-synced  one Redis with `appendfsync always`
#            redis         one Redis without persistence: this has to fail
#   KILLS    default: 12. In turns they hit the node that leads most shards, the same again, another node, and all nodes.
#            What is killed starts again after three seconds, and then runs for five.
#
# QUEUES: of bullmq, asynq, rq and celery; default: the first three. Celery takes a job by BRPOP, so it loses one whose
# reply is lost, with any server. PAUSE_MS: between the jobs of a producer; default: 200. BINARY and KEEP: see
# ../servers.sh. Needs curl, and the languages of the queues: see run.sh.
#
# Each queue has a producer and a worker at each server; one that exits is started again. Every fifth job is delayed.
# They keep a record in a file, from which kills/judge.py decides when the queues are empty, or no job has been done for
# three minutes.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=bench/servers.sh
. "$here/../servers.sh"
# shellcheck source=bench/libraries/install.sh
. "$here/install.sh"

servers=${1:-8}
kills=${2:-12}
read -ra queues <<<"${QUEUES:-bullmq asynq rq}"
export PAUSE_MS=${PAUSE_MS:-200}
need redis-cli "install the Debian package redis-tools"
need curl "install the Debian package curl"

for queue in "${queues[@]}"; do
    case $queue in
    bullmq) install_node ;;
    asynq) install_go ;;
    rq | celery) install_python ;;
    *) false ;;
    esac || {
        echo "QUEUES: $queue is unknown, or its language is missing" >&2
        exit 2
    }
    : >"$scratch/$queue.record"
done

# play QUEUE ROLE PORT: the roles are produce, work, and unfinished, which prints a number of jobs.
play() {
    local program
    case $1 in
    bullmq) program=(node "$installed/bullmq.mjs") ;;
    asynq) program=("$installed/asynq") ;;
    *) program=("$python" "$here/kills/roles.py" "$1") ;;
    esac
    if [ "$2" = unfinished ]; then program=(timeout 60 "${program[@]}"); fi
    RECORD=$scratch/$1.record "${program[@]}" "$2" "127.0.0.1:$3" 2>>"$scratch/$1.$2.log"
}

# start_all ROLE: adds the process groups to the array with the name of the role.
produce=() work=()
start_all() {
    local -n groups=$1
    local queue port
    set -m
    for queue in "${queues[@]}"; do
        for port in "${ports[@]}"; do
            (while true; do play "$queue" "$1" "$port" >>"$scratch/$queue.$1.log" || true; sleep 1; done) </dev/null &
            groups+=($!)
            disown
        done
    done
    set +m
}

stop_groups() {
    local group
    for group in "$@"; do kill -9 -- "-$group" 2>/dev/null || true; done
}
trap 'stop_groups "${produce[@]}" "${work[@]}"; clean_up' EXIT

# The index of the node that leads most shards.
leader() {
    local id
    id=$(curl -s --max-time 10 "http://127.0.0.1:${admin_ports[0]}/shards" | grep -o '"leader":[0-9]' | sort | uniq -c | sort -n | tail -n 1)
    id=${id##*:}
    echo $((${id:-1} - 1))
}

# victims NUMBER: the indexes of the servers for this kill.
victims() {
    if [ "${#ports[@]}" -eq 1 ] || [ $(($1 % 4)) -eq 0 ]; then
        echo "${!ports[*]}"
    elif [ $(($1 % 4)) -eq 3 ]; then
        echo $((($(leader) + 1 + RANDOM % 2) % 3))
    else
        leader
    fi
}

all_done() {
    local queue result=0
    for queue in "${queues[@]}"; do [ "$(play "$queue" unfinished "${ports[0]}")" = 0 ] || result=1; done
    return "$result"
}

case $servers in
1) need_flotilla && start_flotilla 3 ;;
8) need_flotilla && start_flotilla 3 --split-at "$eight_shards" ;;
redis-synced) start_redis --appendonly yes --appendfsync always ;;
redis) start_redis ;;
*) echo "usage: $0 [1|8|redis-synced|redis [KILLS]]" >&2 && exit 2 ;;
esac
start_all work
start_all produce
deadline=$((SECONDS + 120))
for queue in "${queues[@]}"; do
    until grep -q '^done' "$scratch/$queue.record"; do
        if [ "$SECONDS" -gt "$deadline" ]; then
            echo "$queue does no job, even without kills:" >&2
            tail -n 20 "$scratch/$queue".*.log >&2
            exit 1
        fi
        sleep 1
    done
done

for ((number = 1; number <= kills; number++)); do
    sleep 5
    read -ra killed <<<"$(victims "$number")"
    echo "kill $number of $kills: ports $(for index in "${killed[@]}"; do printf '%s ' "${ports[index]}"; done)" >&2
    for index in "${killed[@]}"; do kill_server "$index"; done
    sleep 3
    for index in "${killed[@]}"; do start_server "$index"; done
    for index in "${killed[@]}"; do await_server "$index"; done
done
sleep 5
stop_groups "${produce[@]}"
produce=()

# Twice in a row, since a job that moves between two lists can escape one count.
runs=0
until all_done && sleep 3 && all_done; do
    runs_before=$runs
    runs=$(cat "$scratch"/*.record | grep -c '^done')
    if [ "$runs" != "$runs_before" ]; then deadline=$((SECONDS + 180)); fi
    if [ "$SECONDS" -gt "$deadline" ]; then
        for queue in "${queues[@]}"; do
            echo "$queue: no job was done for three minutes; unfinished: $(play "$queue" unfinished "${ports[0]}")" >&2
        done
        break
    fi
    sleep 5
done
stop_groups "${work[@]}"
work=()
python3 "$here/kills/judge.py" "$scratch"/*.record
