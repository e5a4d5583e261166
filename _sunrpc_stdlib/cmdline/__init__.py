"""Internal: the parser, options and output that our commands share. Any release may change them.

    parser = OneLineErrorParser(prog="greet", description="Greet someone.")
    add_option(parser, "--pause=SECONDS", "how long to wait first", seconds)
    options = parser.parse_args()

Each name is imported on first use.
"""

from typing import TYPE_CHECKING

from _sunrpc_stdlib._generated.public_names import PUBLIC_NAMES as _PUBLIC_NAMES
from _sunrpc_stdlib.lazy_names import export_lazily

if TYPE_CHECKING:
    from _sunrpc_stdlib.cmdline.argument_parser import (
        OneLineErrorParser as OneLineErrorParser,
        OptionGroup as OptionGroup,
        add_option as add_option,
        add_output_format as add_output_format,
        did_you_mean as did_you_mean,
    )
    from _sunrpc_stdlib.cmdline.argument_types import (
        count as count,
        count_up_to as count_up_to,
        digits_in as digits_in,
        file_mode as file_mode,
        flag as flag,
        output_path as output_path,
        path as path,
        resolve_output as resolve_output,
        seconds as seconds,
        seconds_or_zero as seconds_or_zero,
        size as size,
    )
    from _sunrpc_stdlib.cmdline.command_group import (
        CommandGroup as CommandGroup,
        Subcommand as Subcommand,
        discard_stdout as discard_stdout,
        report_output_error as report_output_error,
    )
    from _sunrpc_stdlib.cmdline.atomic_write import replace_atomically as replace_atomically
    from _sunrpc_stdlib.cmdline.progress_line import progress as progress
    from _sunrpc_stdlib.cmdline.tables import cell as cell, table as table

export_lazily(globals(), _PUBLIC_NAMES)
