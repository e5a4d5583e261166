"""Private: what the packages of sunrpc-kv need and Python's standard library lacks.

Nothing here knows about RPC or imports our other packages, and any release may change it.

For libraries:

- `guards`: checks that refuse certain mistakes, such as `strict="false"`
- `lazy_names`: public names that are imported on first use
- `closeable`: a base class for objects that a `with` block closes
- `pickling`: exceptions that can cross processes, and objects that can't
- `forks`: detection of forks, even of those that a server makes in C
- `threads`: daemon threads, and waits that signals cannot break
- `locks`: thread locks that Ctrl-C cannot leave held
- `uwsgi`: whether that web server may fork this process
- `cleanup`: asyncio cleanup that survives cancellation
- `directories`: where a user's data goes, and how a new file's name gets on the disk
- `text_files`: users' text, however their editors and shells have saved it

For commands and servers:

- `entry_points`: the signals of a command that is starting, and the duties of process 1
- `cmdline`: argument parsers, subcommands and output
- `requirements`: messages about missing packages and unsupported systems
- `stop_signals`: Ctrl-C and SIGTERM as requests to stop
- `rate_limited_log`: loggers that a peer cannot flood
- `server_output`: messages that a server may lose without harm
- `socket_owners`: the user at the other end of a local TCP connection or datagram
- `mounted_secrets`: key files that Docker or Kubernetes provides
"""
