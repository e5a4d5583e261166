# shellcheck shell=bash
# The steps that .ci/run and .ci/deep share. They source this file in the project's root.

[ "$EUID" = 0 ] || { echo "$0: needs root; without it, run: make check test-all" >&2; exit 2; }

export CI=true  # so that a failure in the core is final, too
scratch=$(mktemp -d)
chmod 755 "$scratch"
touch "$scratch"/{times,notices,accepted-skips}
trap 'wait; print_times; cat "$scratch/notices"; rm -rf "$scratch"' EXIT

# notify TEXT: print a line at the end of the run, where it is seen.
notify() {
    echo "== $1" >>"$scratch/notices"
}

# accept_skip REASON: let tests skip because this machine lacks something that CI can't install.
accept_skip() {
    notify "Some tests were allowed to skip: $1"
    echo "$1" >>"$scratch/accepted-skips"
}

if [ -d ../shared/corpus ]; then
    cp -rL ../shared/corpus "$scratch"  # where other users can read it
    export SUNRPC_KV_CORPUS=$scratch/corpus
else
    accept_skip "needs --corpus=DIR"
fi
# shellcheck disable=SC2013  # each line is one word
for release in $(grep -oP '^    "[\d.]+": "\K\w+' tests/recorded/test_upgrade.py); do
    git cat-file -e "$release" 2>/dev/null || accept_skip "needs the commit $release"  # a shallow clone
done

# ---------------------------------------------------------------------- timing

# step TITLE COMMAND...: run a command, and record how long it took.
step() {
    local start=$SECONDS
    echo "== $1"
    "${@:2}"
    echo "$((SECONDS - start)) $1" >>"$scratch/times"
}

# in_background TITLE COMMAND...: start a step, and print its output when it ends.
background_steps=()
in_background() {
    (
        log=$(mktemp -p "$scratch")
        trap 'cat "$log" >&3' EXIT
        step "$1 (in the background)" "${@:2}" >"$log" 2>&1
    ) 3>&1 &
    background_steps+=($!)
}

wait_for_background() {
    for pid in "${background_steps[@]}"; do
        wait "$pid" || { echo "$0: a step in the background failed; see its output above" >&2; exit 1; }
    done
    background_steps=()
}

print_times() {
    echo "== The steps that passed, in minutes"
    { cat "$scratch/times"; echo "$SECONDS total"; } |
        awk '{ seconds = $1; $1 = ""; printf "%4d:%02d %s\n", seconds / 60, seconds % 60, $0 }'
}

# ---------------------------------------------------------------------- environments

# python_path VERSION: print the real path of a Python. Other users can't follow pyenv's links.
python_path() {
    "python$1" -c 'import os, sys; print(os.path.realpath(sys.executable))'
}

# make_on VERSION ARGUMENT...: run make with that Python, under the command in $runner, if any.
runner=()
make_on() {
    local python
    python=$(python_path "$1")
    "${runner[@]}" make --no-print-directory PYTHON="$python" VENV=".venv-$1" "${@:2}"
}

# pytest_on VERSION ARGUMENT...: run tests, and fail if one skips for a reason that isn't accepted.
pytest_on() {
    env -u PYTHONDONTWRITEBYTECODE "${runner[@]}" ".venv-$1/bin/python" -m pytest --quiet \
        --numprocesses=auto --costs --accepted-skips="$scratch/accepted-skips" "${@:2}"
}

# install_libraries VERSION: make an environment with all libraries that need only a download.
install_libraries() {
    make_on "$1" develop ".venv-$1/.bench"  # .bench adds Sphinx, and gRPC for the tests of etcd's API
    bash .ci/install_gssapi ".venv-$1/lib/python$1/site-packages"
}

fetch_programs() {
    bash .ci/install_etcd build/etcd
    bash .ci/install_herd build/herd
}

# install_for_deep_tests VERSION: add the programs that are large, or have to be built.
install_for_deep_tests() {
    bash .ci/install_tools --deep
    local libraries
    libraries=$(".venv-$1/bin/python" -c 'import sysconfig; print(*sysconfig.get_config_vars("LIBDIR", "LIBPL"), sep="\n")')
    # uWSGI embeds Python, which some builds of Python don't allow.
    if xargs -d '\n' ls <<<"$libraries" | grep "^libpython$1\." >/dev/null; then
        CFLAGS=-O0 UWSGI_PROFILE=pyonly ".venv-$1/bin/python" -m pip install --quiet uwsgi==2.0.31
    else
        notify "Python $1 has no libpython, so uWSGI can't be built for it."
        accept_skip "needs uWSGI; run: pip install uwsgi"
    fi
    if command -v micromamba >/dev/null; then
        bash .ci/install_kubernetes build/kubernetes
    else
        accept_skip "needs Kubernetes: run .ci/install_kubernetes build/kubernetes"
    fi
}

# ---------------------------------------------------------------------- roles

# Move into a fresh copy of the project. Call this and the next two functions in a subshell.
enter_copy() {
    local copy
    copy=$(mktemp -d -p "$scratch")/sunrpc-kv
    mkdir "$copy"
    # A file that was deleted but not committed is still listed.
    git ls-files -z --cached --others --exclude-standard |
        tar -c --null --files-from=- --ignore-failed-read | tar -x -C "$copy"
    cd "$copy" || exit
}

# Give later commands a PATH that has the system's programs, except for its compilers.
hide_compilers() {
    local programs
    programs=$(mktemp -d -p "$scratch")
    chmod 755 "$programs"
    ln -s /usr/sbin/* "$programs"
    ln -sfn /usr/bin/* "$programs"
    rm -f "$programs"/{cc,c89*,c99*,*gcc*,*[cg]++*,clang*}
    runner=(env -u CC PATH="$programs")
}

# Let an ordinary user run later commands in the copy, and fail if they change that user's home. The
# PATH gets a directory that the user can't read, as it often has after `su`.
become_user() {
    local user=games  # exists on every Debian system, and no test uses it
    local parent=${PWD%/*}
    mkdir "$parent/home"
    seq 2000 >"$parent/home/.bash_history"
    chown -R "$user:" "$parent"
    install -d -m 700 "$parent/private"
    # shellcheck disable=SC2016  # the inner shell expands them
    runner+=(setpriv --reuid="$user" --regid="$user" --init-groups
        env HOME="$parent/home" USER="$user" LOGNAME="$user"
        sh -c 'PATH="$0:$PATH" exec sh .ci/keeping_home "$@"' "$parent/private")
}

# as_newcomer VERSION: run `make demo` and `make test` as an ordinary user without a compiler.
as_newcomer() (
    enter_copy
    hide_compilers
    make_on "$1" ".venv-$1/.demo" ".venv-$1/.core"  # as root, who can read pip's configuration
    become_user
    make_on "$1" demo test
)
