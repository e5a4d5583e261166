# Generated from the imports under `if TYPE_CHECKING`: change those, then run `make generate`.
"""For each module that calls `export_lazily`, its public names and the module that has each."""

PUBLIC_NAMES = {
    "_sunrpc_stdlib.cmdline": {
        "CommandGroup": "_sunrpc_stdlib.cmdline.command_group",
        "OneLineErrorParser": "_sunrpc_stdlib.cmdline.argument_parser",
        "OptionGroup": "_sunrpc_stdlib.cmdline.argument_parser",
        "Subcommand": "_sunrpc_stdlib.cmdline.command_group",
        "add_option": "_sunrpc_stdlib.cmdline.argument_parser",
        "add_output_format": "_sunrpc_stdlib.cmdline.argument_parser",
        "cell": "_sunrpc_stdlib.cmdline.tables",
        "count": "_sunrpc_stdlib.cmdline.argument_types",
        "count_up_to": "_sunrpc_stdlib.cmdline.argument_types",
        "did_you_mean": "_sunrpc_stdlib.cmdline.argument_parser",
        "digits_in": "_sunrpc_stdlib.cmdline.argument_types",
        "discard_stdout": "_sunrpc_stdlib.cmdline.command_group",
        "file_mode": "_sunrpc_stdlib.cmdline.argument_types",
        "flag": "_sunrpc_stdlib.cmdline.argument_types",
        "output_path": "_sunrpc_stdlib.cmdline.argument_types",
        "path": "_sunrpc_stdlib.cmdline.argument_types",
        "progress": "_sunrpc_stdlib.cmdline.progress_line",
        "replace_atomically": "_sunrpc_stdlib.cmdline.atomic_write",
        "report_output_error": "_sunrpc_stdlib.cmdline.command_group",
        "resolve_output": "_sunrpc_stdlib.cmdline.argument_types",
        "seconds": "_sunrpc_stdlib.cmdline.argument_types",
        "seconds_or_zero": "_sunrpc_stdlib.cmdline.argument_types",
        "size": "_sunrpc_stdlib.cmdline.argument_types",
        "table": "_sunrpc_stdlib.cmdline.tables",
    },
}
