# Precedes each script of a Machine: stands in for systemd, for the user flotilla, and for further terminals.
set -eEu -o pipefail
trap 'echo "failed: $BASH_COMMAND" >&2' ERR

# Under root the service has a user of its own, as with the package, if that user can reach the program.
as_user=(setpriv --reuid 65534 --regid 65534 --clear-groups)
if "${as_user[@]}" sh -c 'test -x "$0" -a -x "$1"' "$PROGRAM" "$ROOT" 2> /dev/null; then
    user=65534 group=65534
else
    as_user=() user=$(id -u) group=$(id -g)
fi

# Starts a node in the background, and waits until it is ready. It holds a lock on its file until it ends.
start_node() {
    local node=$ROOT/run/$FLOTILLA_PEER_ADDR
    flock --nonblock "$node.pid" true || { echo "a node runs there already" >&2; return 1; }
    : > "$node.log"
    { flock 9; "$@" >> "$node.log" 2>&1 & echo $! >&9; } 9> "$node.pid"
    until grep -q ' serves: redis ' "$node.log" && is_ready; do
        if flock --nonblock "$node.pid" true; then cat "$node.log" >&2; return 1; fi
        sleep 0.02
    done
}

is_ready() {
    local answer
    exec 8<> "/dev/tcp/${FLOTILLA_ADMIN_ADDR/://}"
    printf 'GET /readyz HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n' "$FLOTILLA_ADMIN_ADDR" >&8
    read -r answer <&8
    exec 8>&-
    [[ $answer == *" 200 "* ]]
}

stop_node() {
    local file=$ROOT/run/$FLOTILLA_PEER_ADDR.pid
    flock --nonblock "$file" true || kill "$(cat "$file")"
    flock "$file" true
}

unit() { sed -n "s/^$1=//p" "$ROOT/run/flotilla.service"; }

# As systemd, which changes the owner of the state directory's files only if the directory itself has another one.
start_service() (
    state=$ROOT/var/lib/$(unit StateDirectory)
    mkdir -p "$state"
    [ "$(stat -c %u "$state")" = "$user" ] || command chown -R "$user:$group" "$state"
    cd "$(unit WorkingDirectory)"
    umask "$(unit UMask)"
    read -r _ arguments <<< "$(unit ExecStart)"
    start_node "${as_user[@]}" "$PROGRAM" $arguments
)

systemctl() {
    case "$*" in
        "start flotilla" | "enable --now flotilla") start_service ;;
        "stop flotilla") stop_node ;;
        "restart flotilla") stop_node && start_service ;;
        *daemon-reload) ;;
        *) echo "there is no stand-in for systemctl $*" >&2; return 1 ;;
    esac
}

flotilla() {
    case "$*" in
        serve*) start_node "$PROGRAM" "$@" ;;
        *--same-disk*) "$PROGRAM" "$@" ;;
        # /mnt is no other disk here.
        "backup create"*) "$PROGRAM" "$@" --same-disk ;;
        *) "$PROGRAM" "$@" ;;
    esac
}

adduser() { :; }
editor() { test -f "$1"; }
chown() { command chown "${@/#flotilla:*/$user:$group}"; }

# Both fail if the node refuses them, and get the password that an operator would type.
typed() { cat "${FLOTILLA_PASSWORD_FILE:-/dev/null}"; }
is_missing() { ! type -P "$1" > /dev/null && echo "skipped: $1 is not installed" >&2; }
redis-cli() { is_missing redis-cli || command redis-cli -e -p "${FLOTILLA_RESP_ADDR#*:}" "$@" < <(typed); }
curl() { is_missing curl || setsid --wait curl --fail --silent --show-error "$@" < <(typed); }
