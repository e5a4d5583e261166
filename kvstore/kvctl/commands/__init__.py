"""The commands of kvctl, with one module for each group of related commands.

A module defines two functions per command. `configure_NAME(parser)` adds the arguments, and sets
`is_write` if the command may change the store. `run_NAME(options)` prints the result and returns
the exit code. `kvstore.kvctl.main` imports only the module of the command that it runs.
"""
