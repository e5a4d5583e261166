# Completes the commands of sunrpc-kv in fish, by asking them.

function __sunrpc_kv
    set -l typed (commandline -opc)
    set -l last (commandline -ct)
    set typed[1] (string replace -r -- '^~' "$HOME" $typed[1])
    set -l found ($typed[1] __complete $typed[2..] "$last" 2>/dev/null)
    if test "$found[1]" = :files
        set -l option (string match -r -- '^--[^=]*=' "$last")
        set found "$option"(__fish_complete_path (string replace -- "$option" '' "$last"))
    end
    string join \n -- $found
end

for command in kvctl kvd rpcgen-py ipc_suite calc-server calc-client
    complete -c $command -f -a '(__sunrpc_kv)'
end
