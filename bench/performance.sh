#!/usr/bin/env bash
# Makes the figures of docs/performance.md from the current commit. It takes about 75 minutes on two idle cores.
#
#   bench/performance.sh DIR [PART...]
#
#   DIR          a folder on the disk that is to be measured, with 40 GiB free. Each part's commands and their output
#                go to DIR/COMMIT/PART.txt.
#
#   size         an embedded engine and three servers with more data than memory (root)
#   rivals       three servers beside etcd and Redis
#   collections  counters and collections beside Redis
#   embedded     the library beside redb and fjall; transactions, snapshots and state machines
#   nodes        three and nine nodes with equal shares of CPU (root)
#   shards       many shards, writes over two shards, a split, and idle shards
#
# The default is all of them. A part that fails does not keep the next one from running. Servers are built as the README
# installs them, and embedded engines are part of a release build of flotilla-bench.
#
# It needs a checkout without changes, python3, redis-server, redis-benchmark and etcd. The published figures are of etcd 3.6,
# while Debian 12 has 3.4. The parts that need root use cgroups: see docs/contributing/benchmarking.md.
set -euo pipefail

all=(size rivals collections embedded nodes shards)

fail() {
    echo "$*" >&2
    exit 2
}

# show COMMAND...: prints it, and runs it.
show() {
    printf '\n$ %s\n' "$*"
    "$@"
}

measure() { show flotilla-bench "$@" --dir "$TMPDIR"; }
measure_servers() { measure "$@" --binary "$BINARY"; }

part_size() {
    local rows phases=load,rest,get,get:16,absent,scan,put:64:20s,restart,rest,split:4,rest,idle
    for rows in 10000000 100000000; do measure size --rows "$rows" --phases "$phases"; done
    measure_servers size --rows 10000000 --phases "$phases" --cluster 3 --memory 1GiB
}

part_rivals() {
    local load=(--only "flotilla-1,flotilla,etcd,redis" --workloads "put,get" --duration 3s)
    measure_servers peers "${load[@]}" --keys 1000000
    measure_servers peers "${load[@]}" --keys 20000 --ways multiplexed
    measure_servers peers "${load[@]}" --keys 20000 --ways one-by-one --in-flight 1 --connections 1
}

part_collections() {
    show env NODES=1 CLIENTS=48 PIPELINE=16 bench/collections.sh 120000 5
    show env IDLE_SECONDS=1 bench/large-collections.sh 1000000
}

part_embedded() {
    measure embedded rows
    measure embedded goals
}

part_nodes() { measure_servers scale --nodes 3,9 --access redis --duration 3s; }

part_shards() {
    local puts=(--workload put --value-size 256 --keys 20000 --duration 3s --rounds 3)
    measure scale --target embedded:3 --shards 1,8,48,1024 --clients "${puts[@]}"
    measure_servers run --cluster 3 --clients 256 "${puts[@]}" --batch 2
    measure_servers run --cluster 3 --clients 256 "${puts[@]}" --batch 2 --key-format apart
    measure_servers shards large --shards 1 --mebibytes 256 --seconds 10 --hashes
    measure_servers idle --shards 1024,16384 --seconds 5 --periods 2
}

describe_machine() {
    show "$BINARY" --version
    show rustc --version
    show grep -m 1 -h -E '^(model name|MemTotal)' /proc/cpuinfo /proc/meminfo
    show nproc
    show df --output=fstype,avail -h "$TMPDIR"
    show flotilla-bench probe-disk "$TMPDIR"
}

case ${1:-} in -h | --help) exec sed -n '2,/^set /s/^# \?//p' "$0" ;; esac
[ -d "${1:-}" ] || fail "usage: bench/performance.sh DIR [PART...], with an existing folder, and parts from: ${all[*]}"
directory=$(realpath "$1")
shift
if [ $# -eq 0 ]; then set -- "${all[@]}"; fi
for part in "$@"; do
    declare -F "part_$part" >/dev/null || fail "there is no part '$part': choose from ${all[*]}"
    # `peers` would leave a missing store out of its table.
    case $part in
    rivals) hash etcd redis-server ;;
    collections) hash redis-server redis-benchmark python3 ;;
    esac || fail "the part '$part' needs these programs: install them, or name other parts"
done

cd "$(dirname "$0")/.."
git diff --quiet HEAD || fail "the figures would belong to no commit: commit or stash your changes"
results=$directory/$(git rev-parse --short=8 HEAD)
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
cargo install --quiet --path engine --locked --root "$target/performance"
cargo build --release --workspace --locked
mkdir -p "$results"
export TMPDIR=$directory BINARY=$target/performance/bin/flotilla PATH=$target/release:$PATH

failed=()
# A part runs outside of any condition, where Bash would ignore the failures of its commands.
set +e
for part in "$@"; do
    (set -e; describe_machine; "part_$part") 2>&1 | tee "$results/$part.txt"
    [ "${PIPESTATUS[*]}" = "0 0" ] || failed+=("$part")
done
[ "${#failed[@]}" -eq 0 ] || fail "failed: ${failed[*]}; the output is in $results"
echo "the figures are in $results"
