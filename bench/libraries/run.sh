#!/usr/bin/env bash
# Uses popular Redis libraries as their manuals describe it, and reports which of them work.
#
#   bench/libraries/run.sh [HOST:PORT ...]
#
# Without addresses it starts a Redis, then three nodes with one shard, then three with eight. BINARY and KEEP: see
# ../servers.sh. With addresses it uses these servers, which may be a Redis; their keys are removed.
#
# LANGUAGES chooses among these; one that is missing is reported as skipped:
#
#   python  Python 3 with venv       versions: requirements.txt
#   node    Node.js with npm         package.json
#   go      Go 1.24                  asynq/go.mod
#   java    Java 17 with Maven       java/pom.xml
#   ruby    Sidekiq 6                Debian 12: ruby-sidekiq
#   php     Laravel 8 with phpredis  Debian 12: php-cli php-redis php-laravel-framework
#   dotnet  Hangfire has no check yet, and is always reported as skipped
#
# The first four are installed in target/libraries.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=bench/servers.sh
. "$here/../servers.sh"
# shellcheck source=bench/libraries/install.sh
. "$here/install.sh"
need redis-cli "install the Debian package redis-tools"

skip() { printf '%-72s skipped: %s\n' "$1" "$2"; }
has_laravel() { has php && php -r 'exit(extension_loaded("redis") && stream_resolve_include_path("Illuminate/autoload.php") ? 0 : 1);'; }

# limited COMMAND...: what the libraries log is shown only after a failure.
limited() {
    timeout 600 "$@" 2>"$scratch/$language.log" && return
    tail -n 30 "$scratch/$language.log" >&2
    return 1
}

# check_language LANGUAGE ADDRESS...: a line for each library.
check_language() {
    local language=$1
    shift
    case $language in
    python) if install_python; then limited "$python" "$here/libraries.py" "$@"; else skip "Celery, RQ and others" "no venv"; fi ;;
    node) if install_node; then limited node "$installed/libraries.mjs" "$@"; else skip "Bull, BullMQ and others" "no npm"; fi ;;
    go) if install_go; then limited "$installed/asynq" check "$@"; else skip asynq "no Go"; fi ;;
    java) if install_java; then limited java -cp "$installed/jars/*" "$here/java/Libraries.java" "$@"; else skip "Spring Session, Redisson" "no Maven"; fi ;;
    ruby) if has sidekiq; then limited ruby "$here/jobs.rb" "$@"; else skip Sidekiq "not installed"; fi ;;
    php) if has_laravel; then limited php "$here/laravel.php" "$@"; else skip Laravel "not installed"; fi ;;
    dotnet) skip Hangfire "there is no check for .NET" ;;
    *) echo "LANGUAGES: $language is unknown" >&2 && exit 2 ;;
    esac
}

failed=0
# check ADDRESS...
check() {
    local language
    for language in ${LANGUAGES:-python node go java ruby php dotnet}; do
        redis-cli -h "${1%:*}" -p "${1##*:}" flushall >/dev/null
        check_language "$language" "$@" || {
            echo "$language: FAILS"
            failed=1
        }
    done
}

if [ $# -gt 0 ]; then
    check "$@"
    exit "$failed"
fi

# check_started TITLE: also stops the servers.
check_started() {
    printf '\n%s\n' "$1"
    check "${ports[@]/#/127.0.0.1:}"
    stop_servers
}

need_flotilla
if has redis-server; then
    start_redis
    check_started "$(redis-server --version | cut -d ' ' -f 1-3)"
else
    skip Redis "no redis-server"
fi
start_flotilla 3 --resp-cluster
check_started "Three nodes, one shard"
start_flotilla 3 --resp-cluster --split-at "$eight_shards"
check_started "Three nodes, eight shards"
exit "$failed"
