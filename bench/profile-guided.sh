#!/usr/bin/env bash
# Builds target/profile-guided/flotilla: a release that the compiler has optimized for the profile of a short load.
#
#   bench/profile-guided.sh
#
# It compiles everything twice, first with counters. Needs python3, redis-cli and redis-benchmark, and an llvm-profdata of the
# compiler's version: `rustup component add llvm-tools`, or set LLVM_PROFDATA.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=bench/servers.sh
. bench/servers.sh
host=$(rustc --print host-tuple)
profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata}
need "$profdata" "run rustup component add llvm-tools, or set LLVM_PROFDATA"
need redis-benchmark "install the Debian package redis-tools"
need python3 "install the Debian package python3"
binary=$target/$host/release/flotilla

# build FLAG. Naming the target keeps the flag from build scripts and macros.
build() {
    RUSTFLAGS="${RUSTFLAGS:-} $1" cargo build --release --locked --bin flotilla --target "$host"
}

# load REQUESTS ARGUMENTS...: through all nodes at once, pipelined, and then a tenth as many one by one.
load() {
    local requests=$1 pipeline port clients client
    shift
    for pipeline in 32 1; do
        clients=()
        for port in "${ports[@]}"; do
            redis-benchmark -p "$port" -n "$requests" -c 16 -P "$pipeline" -r 100000 -d 256 -q "$@" >/dev/null &
            clients+=($!)
        done
        for client in "${clients[@]}"; do wait "$client"; done
        requests=$((requests / 10))
    done
}

# train NODES ARGUMENTS... What this leaves out is optimized for size.
train() {
    local key=key:__rand_int__ member=__rand_int__
    LLVM_PROFILE_FILE=$scratch/%p.profraw start_flotilla "$@"
    load 150000 -t set,get
    load 20000 -t incr,lpush,rpop,sadd,spop,hset,zadd,zpopmin
    load 20000 hset "$key:hash" field "$member"
    load 20000 hgetall "$key:hash"
    load 20000 set "$key" value ex 1
    load 10000 xadd stream '*' field "$member"
    load 5000 eval "return redis.call('incr', KEYS[1])" 1 "$key:count"
    load 2000 mset "$key" value "$key" value
    load 2000 -t lrange_100
    load 1000 scan 0 count 100
    load 10000 del "$key"
    # A process writes its counters only when it ends by itself.
    kill "${pids[@]}"
    wait "${pids[@]}"
    stop_servers
}

build -Cprofile-generate
train 1
train 3 --split-at key:000000025,key:00000005,key:000000075
"$profdata" merge -o "$scratch/flotilla.profdata" "$scratch"/*.profraw
build "-Cprofile-use=$scratch/flotilla.profdata"
install -D "$binary" "$target/profile-guided/flotilla"
echo "$target/profile-guided/flotilla"
