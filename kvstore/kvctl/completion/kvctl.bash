# Completes the commands of sunrpc-kv in bash, by asking them.

_sunrpc_kv() {
    local last=${COMP_WORDS[COMP_CWORD]}
    mapfile -t COMPREPLY < <("${COMP_WORDS[0]/#\~/$HOME}" __complete "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null)
    if [[ ${COMPREPLY[0]} == :files ]]; then
        compopt -o filenames
        mapfile -t COMPREPLY < <(compgen -f -- "${last#=}")
    fi
    COMPREPLY=("${COMPREPLY[@]%%$'\t'*}")
}

complete -F _sunrpc_kv kvctl kvd rpcgen-py ipc_suite calc-server calc-client
