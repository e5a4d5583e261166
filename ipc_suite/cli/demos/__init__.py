"""The subcommands of `ipc_suite` that each show one mechanism at work."""
