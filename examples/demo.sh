#!/bin/sh
# The whole system in five acts: the store, a hot key, the compiler, the calculator, and C clients.
# The script prints each command before it runs it, and works in a temporary directory.
# If another demo may start at the same moment, set DEMO_PORT to the first of three ports for the nodes.
set -eu

project=$(realpath "$(dirname "$0")/..")
directory=$(mktemp -d)
directory=$(realpath "$directory")  # TMPDIR may be relative
processes=
cleanup() {
    trap '' HUP INT QUIT PIPE TERM
    for process in $processes; do
        kill "$process" 2>/dev/null || true
        wait "$process" 2>/dev/null || true
    done
    rm -rf "$directory"
}
trap cleanup EXIT
trap 'exit 129' HUP
trap 'exit 130' INT
trap 'exit 131' QUIT
trap 'exit 141' PIPE
trap 'exit 143' TERM

for name in $(env | grep -Eo '^(KVCTL_|KVD_|CALC_|MAKE|MFLAGS)[A-Z0-9_]*'); do
    unset "$name"
done
# The nodes stay out of rpcbind, where they would take the entry of a local cluster.
export KVD_NO_RPCBIND=true
export XDG_STATE_HOME="$directory" XDG_RUNTIME_DIR="$directory" KVCTL_TIMEOUT=60 PYTHONUTF8=1

cd "$directory"
mkdir -p interfaces c examples/c examples/store
cp "$project"/interfaces/calc.x "$project"/interfaces/kv.x interfaces
cp -R "$project"/c/Makefile "$project"/c/include "$project"/c/src c
cp "$project"/examples/c/Makefile "$project"/examples/c/calc_client.c "$project"/examples/c/kv_client.c examples/c
cp "$project"/examples/store/hot_key_reader.py examples/store

act() {
    printf '\n== %s\n' "$1"
}

run() {
    echo "\$ $1"
    eval "$1"
}

# start NAME COMMAND: run a server in the background, with its output in NAME.out and NAME.log.
# In a session of its own, it gets only the signal from `cleanup`; a second one would kill a node.
start() {
    echo "\$ $2 &"
    : >"$1.out"
    eval "exec setsid $2" >>"$1.out" 2>"$1.log" &
    processes="$! $processes"
}

# wait_until PIDS COMMAND...: wait for a command to succeed. Fail if one of the processes exits first.
wait_until() {
    pids=$1
    shift
    deadline=$(($(date +%s) + 120))
    until "$@" >/dev/null 2>&1; do
        for pid in $pids; do
            kill -0 "$pid" 2>/dev/null || return 1
        done
        [ "$(date +%s)" -lt "$deadline" ] || return 1
        sleep 0.2
    done
}

fail() {
    echo "demo: $1" >&2
    tail -n 20 ./*.log >&2
    exit 1
}

# free_ports COUNT FIRST: the usual ports, or others if these are taken.
free_ports() {
    python -c "from kvstore.kvd.local_cluster.cluster import free_ports; print(*free_ports($1, $2))"
}

start_calculator() {
    start calc "calc-server --auth=sys --allow-uid=$uid$1"
    wait_until $! test -s calc.out && head -n 1 calc.out
}

# use_port NAME: give up on registering, because the server NAME has failed.
use_port() {
    registry=none
    echo "# That failed, so the calculator uses a port: $(tail -n 1 "$1.log")"
}

has_c_toolchain() {
    printf '#include <rpc/rpc.h>\nint main(void) { return 0; }\n' >probe.c
    command -v make && rpcgen -h interfaces/calc.x && ${CC:-cc} -I/usr/include/tirpc probe.c -ltirpc -o probe
}

act "A cluster of three nodes keeps a value when one of them stops"
# shellcheck disable=SC2046  # the ports are words
set -- $(free_ports 3 "${DEMO_PORT:-9001}")
start kvd1 "kvd --id=1 --port=$1 --peers=localhost:$2,localhost:$3"
first_node=$!
start kvd2 "kvd --id=2 --port=$2 --peers=localhost:$1,localhost:$3"
start kvd3 "kvd --id=3 --port=$3 --peers=localhost:$1,localhost:$2"
for port in "$@"; do
    wait_until "$processes" kvctl --server="localhost:$port" --timeout=2 health || fail "the nodes did not start"
done
run "kvctl --server=localhost:$1 put mykey \"Hello World\""
run "kvctl --server=localhost:$2 get mykey"
echo "\$ kill %1"
kill "$first_node"
wait "$first_node" || true
processes=${processes%"$first_node "}
run "kvctl --server=localhost:$2 get mykey"

act "An application next to a follower reads that key from shared memory"
kvctl --server="localhost:$2" status -o json | grep -q '"role": *"leader"' && follower=$3 || follower=$2
run "grep -o 'store.get.*' examples/store/hot_key_reader.py"
run "export KVCTL_SERVER=localhost:$follower"
run "python examples/store/hot_key_reader.py mykey"
echo "# Without max_age, a get is strongly consistent, and uses shared memory only on the leader's host."

act "The compiler turns calc.x into codecs, client stubs and server skeletons"
run "grep 'int ADD' interfaces/calc.x"
run "rpcgen-py compile interfaces/calc.x"
run "grep -Eo '^class (operands|CALC_V1\w+)' calc.py"

act "The calculator registers, answers an AUTH_SYS call, and refuses another uid"
uid=$(id -u)
other_uid=$((uid == 9999 ? 9998 : 9999))
services=$(rpcgen-py services localhost 2>&1) && registry=rpcbind || registry=private
if echo "$services" | grep -q "did not reply in time"; then
    registry=none
    echo "# rpcbind is not responding, so the calculator uses a port."
elif [ "$registry" = private ]; then
    echo "# No rpcbind is running, so a private portmapper stands in for it."
    start portmapper "rpcgen-py portmapper --per-user"
    wait_until $! rpcgen-py services localhost || use_port portmapper
elif echo "$services" | grep -q "^$((0x31230000)) "; then
    registry=none
    echo "# rpcbind already lists a calculator, so this one leaves that entry alone and uses a port."
fi
[ "$registry" = none ] || start_calculator "" || use_port calc
server=localhost
if [ "$registry" = none ]; then
    port=$(free_ports 1 4045)
    start_calculator " --no-register --port=$port" || fail "the calculator did not start"
    server=localhost:$port
fi
run "calc-client --auth=sys $server add 7 9"
echo "# Without generated code, rpcgen-py reads calc.x at run time, and xdrlib3 encodes the call."
run "rpcgen-py call --auth=sys $server interfaces/calc.x CALC_V1.ADD '{\"a\": 7, \"b\": 9}'"
code=0
run "calc-client --uid=$other_uid $server add 7 9" 2>&1 || code=$?
[ "$code" = 4 ] || fail "the calculator did not refuse uid $other_uid"

act "C clients, built with stock rpcgen, call the store and the calculator"
if ! has_c_toolchain >/dev/null 2>&1; then
    echo "# Skipped. On Debian or Ubuntu, install gcc, rpcsvc-proto, libtirpc-dev and rpcbind."
elif ! ./probe 2>/dev/null; then
    echo "# Skipped, because programs cannot run in ${directory%/*}. Set TMPDIR to another directory."
else
    run "make -s -j2 -C examples/c"
    run "examples/c/kv_client $KVCTL_SERVER get mykey"
    case $registry in
        rpcbind) run "examples/c/calc_client localhost multiply 7 6" ;;
        private) echo "# Skipped calc_client, which finds its server through rpcbind. Install and start rpcbind." ;;
        none) echo "# Skipped calc_client, which finds its server through rpcbind." ;;
    esac
fi

activate=$(command -v kvctl)
activate=${activate%/*}/activate
act "What to try next"
cat <<NEXT
. ${activate#"$project"/}
eval "\$(kvctl cluster start)"    # a cluster of your own, with a status page
kvctl put mykey "Hello World"
kvctl cluster wipe --yes         # when you are done
README.md continues with Python, C and your own RPC service, and docs/README.md lists all guides.
NEXT
