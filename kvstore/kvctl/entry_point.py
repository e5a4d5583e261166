"""The entry point of `kvctl`, which tries the shortcut before it imports the parser."""

import gc
import sys

from _sunrpc_stdlib.entry_points import prepare_process


def kvctl() -> int:
    """Run `kvctl`; return its exit code."""
    prepare_process(may_ignore_ctrl_c=True, after_fork=_hide_passwords)
    # Most commands are short. Without this call and `gc.freeze` below, they would spend a fifth of
    # their time looking for garbage in the imported modules, now and at exit.
    gc.set_threshold(50_000)
    try:
        from kvstore.kvctl.quick_call import quick_call

        result = quick_call(sys.argv[1:])
        if isinstance(result, int):
            return result
        _import_msgspec()
        from kvstore.kvctl.failed_start import is_cluster_start, run_for_eval
        from kvstore.kvctl.main import COMMANDS, PROGRAM

        if is_cluster_start(sys.argv[1:], COMMANDS):
            return run_for_eval(PROGRAM.run)
        return PROGRAM.run(sent_calls=result)
    except ModuleNotFoundError as error:
        from _sunrpc_stdlib.requirements import report_missing_package

        return report_missing_package("kvctl", error)
    finally:
        gc.freeze()


def _import_msgspec() -> None:
    """Import msgspec as if `typing_extensions`, an optional backport, were not installed.

    That module imports `inspect`, which takes nearly a tenth of a short command's time.
    """
    from contextlib import suppress

    if "typing_extensions" not in sys.modules:
        sys.modules["typing_extensions"] = None  # type: ignore[assignment]  # (it blocks the import)
        with suppress(ImportError):  # the commands import it again, without this restriction
            import msgspec  # noqa: F401
        del sys.modules["typing_extensions"]


def _hide_passwords() -> None:
    from kvstore.kvctl.process_title import hide_passwords

    hide_passwords()
