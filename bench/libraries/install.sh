# Installs the libraries of run.sh and kills.sh, which source this file after ../servers.sh, in target/libraries.
# Each function fails if its language is missing, and ends the script if the installation fails.
# shellcheck shell=bash disable=SC2154

mkdir -p "$target/libraries"
installed=$(cd "$target/libraries" && pwd)
python=$installed/python/bin/python
export PYTHONDONTWRITEBYTECODE=1

has() { command -v "$1" >/dev/null; }

install_python() {
    if cmp -s "$here/requirements.txt" "$installed/requirements.txt"; then return; fi
    python3 -m venv --clear "$installed/python" || return 1
    "$python" -m pip install --quiet --disable-pip-version-check -r "$here/requirements.txt" || exit 2
    cp "$here/requirements.txt" "$installed/"
}

install_node() {
    has npm || return 1
    # Node.js looks for libraries beside the program.
    cp "$here/libraries.mjs" "$here/kills/bullmq.mjs" "$installed/"
    if cmp -s "$here/package.json" "$installed/package.json.installed"; then return; fi
    cp "$here/package.json" "$installed/"
    (cd "$installed" && npm install --silent --no-audit --no-fund) || exit 2
    cp "$here/package.json" "$installed/package.json.installed"
}

install_go() {
    has go || return 1
    go build -C "$here/asynq" -buildvcs=false -o "$installed/asynq" || exit 2
}

install_java() {
    has mvn || return 1
    if cmp -s "$here/java/pom.xml" "$installed/pom.xml"; then return; fi
    rm -rf "$installed/jars"
    mvn --batch-mode --quiet --file "$here/java/pom.xml" dependency:copy-dependencies -DoutputDirectory="$installed/jars" >&2 || exit 2
    cp "$here/java/pom.xml" "$installed/"
}

# Seven keys that part the keys of each library, so that its scripts and transactions span shards.
# `--shards 8` would leave all keys that begin with a small letter in one shard.
eight_shards='asynq:{default}:p,bull:jobs:m,dramatiq:default.m,m,queues:default:n,rq:q,spring:session:sessions'
