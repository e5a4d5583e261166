#compdef kvctl kvd rpcgen-py ipc_suite calc-server calc-client
# Completes the commands of sunrpc-kv in zsh, by asking them.

_kvctl() {
    local -a found=("${(@f)$("${words[1]/#\~/$HOME}" __complete "${(@Q)words[2,CURRENT]}" 2>/dev/null)}")
    if [[ $found[1] == :files ]]; then
        compset -P '--*='
        _files
    else
        found=("${(@)found//:/\\:}")
        found=("${(@)found/$'\t'/:}")
        _describe argument found
    fi
}

if [[ $funcstack[1] == _kvctl ]]; then
    _kvctl "$@"
else
    compdef _kvctl kvctl kvd rpcgen-py ipc_suite calc-server calc-client
fi
