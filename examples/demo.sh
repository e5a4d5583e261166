#!/bin/sh
# Start three nodes, store a value on one of them, and read it from another. Then stop a node: the
# value is still there. The script prints the commands that it runs, and deletes all files at the end.
set -eu

directory=$(mktemp -d)
nodes=
cleanup() {
    for node in $nodes; do
        kill "$node" 2>/dev/null || true
    done
    for node in $nodes; do
        wait "$node" 2>/dev/null || true
    done
    rm -rf "$directory"
}
trap cleanup EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

export XDG_STATE_HOME="$directory"
for name in $(env | grep -Eo '^KVCTL_[A-Z0-9_]+'); do
    unset "$name"
done

# Ports 9001 to 9003, or others if these are taken.
ports=$(python -c 'from kvstore.local_cluster.cluster import free_ports; print(*free_ports(3, 9001))')

start() {
    peers=
    for other in $ports; do
        [ "$other" = "$2" ] || peers="$peers${peers:+,}localhost:$other"
    done
    echo "\$ kvd --id=$1 --port=$2 --peers=$peers &"
    kvd --id="$1" --port="$2" --peers="$peers" >>"$directory/kvd-$1.log" 2>&1 &
    nodes="$nodes $!"
    first=${first:-$!}
}

has_node_ended() {
    for node in $nodes; do
        kill -0 "$node" 2>/dev/null || return 0
    done
    return 1
}

# A new node answers when it has met the others and there is a leader. A busy machine takes long.
wait_for() {
    deadline=$(($(date +%s) + 120))
    until kvctl --server="localhost:$1" --timeout=2 health >/dev/null 2>&1; do
        if [ "$(date +%s)" -ge "$deadline" ] || has_node_ended; then
            echo "the nodes did not start; their output:" >&2
            tail -n 20 "$directory"/kvd-*.log >&2
            exit 1
        fi
        sleep 0.2
    done
}

# Print a command, and run it.
run() {
    port=$1
    shift
    typed=
    for word in "$@"; do
        case $word in *' '*) word="\"$word\"" ;; esac
        typed="$typed $word"
    done
    echo "\$ kvctl --server=localhost:$port$typed"
    kvctl --server="localhost:$port" "$@"
}

id=0
for port in $ports; do
    id=$((id + 1))
    start "$id" "$port"
done
for port in $ports; do
    wait_for "$port"
done

# shellcheck disable=SC2086  # the lists are words
set -- $ports
run "$1" put mykey "Hello World"
run "$2" get mykey
echo "\$ kill %1"
kill "$first"
run "$2" get mykey
