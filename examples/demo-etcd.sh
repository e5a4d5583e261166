#!/bin/sh
# Start three members of etcd, and a kvd that keeps its data there. Store a value with kvctl, and read
# it with etcdctl. The script prints the commands that it runs, and deletes all files at the end.
set -eu

directory=$(mktemp -d)
processes=
cleanup() {
    for process in $processes; do
        kill "$process" 2>/dev/null || true
    done
    for process in $processes; do
        wait "$process" 2>/dev/null || true
    done
    rm -rf "$directory"
}
trap cleanup EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

for name in $(env | grep -Eo '^(KVCTL|ETCD|ETCDCTL)_[A-Z0-9_]+'); do
    unset "$name"
done
export XDG_STATE_HOME="$directory" ETCDCTL_API=3

# Print a command, and run it.
run() {
    typed=
    for word in "$@"; do
        case $word in *' '*) word="\"$word\"" ;; esac
        typed="$typed${typed:+ }$word"
    done
    echo "\$ $typed"
    "$@"
}

# The usual ports, or others if these are taken.
free_ports() {
    python -c "from kvstore.kvd.local_cluster.cluster import free_ports; print(*free_ports($1, $2))"
}

members="one two three"
peers=$(free_ports 3 2390)
cluster=
# shellcheck disable=SC2086  # the lists are words
set -- $peers
for member in $members; do
    cluster="$cluster${cluster:+,}$member=http://127.0.0.1:$1"
    shift
done
clients=$(free_ports 3 2379)
endpoints=
# shellcheck disable=SC2086  # the same
set -- $clients $peers
for member in $members; do
    endpoints="$endpoints${endpoints:+,}localhost:$1"
    etcd --name="$member" --data-dir="$directory/$member" --initial-cluster="$cluster" \
        --listen-client-urls="http://127.0.0.1:$1" --advertise-client-urls="http://127.0.0.1:$1" \
        --listen-peer-urls="http://127.0.0.1:$4" --initial-advertise-peer-urls="http://127.0.0.1:$4" \
        >"$directory/$member.log" 2>&1 &
    processes="$! $processes"
    shift
done

echo "# started three members of etcd at $endpoints"
port=$(free_ports 1 9001)
echo "\$ kvd --engine=etcd://$endpoints --port=$port &"
kvd --engine="etcd://$endpoints" --port="$port" >"$directory/kvd.log" 2>&1 &
processes="$! $processes"
tries=0
until kvctl --server="localhost:$port" --timeout=2 health >/dev/null 2>&1; do
    tries=$((tries + 1))
    if [ "$tries" -ge 100 ]; then
        echo "etcd or kvd did not start; their output:" >&2
        tail -n 20 "$directory"/*.log >&2
        exit 1
    fi
    sleep 0.2
done

run kvctl --server="localhost:$port" put mykey "Hello World"
run kvctl --server="localhost:$port" get mykey
run etcdctl --endpoints="$endpoints" get /kv/mykey
