"""Guards against mistakes that Python silently accepts, for the public API of all our packages.

Each module handles one cause:

- `unentered`: a lock is dropped instead of being entered
- `callbacks`: a callback returns a coroutine that nothing awaits
- `deletion`: an update function returns None by mistake
- `options`: an option has the wrong type, such as the text "false", or is out of range
- `probes`: a file that cannot be examined counts as missing

A guard refuses only what is certainly wrong, and never guesses from frames, names or timers. In
tests/architecture, test_guards.py fails for a part of the public API that lacks its guard, and
test_ordinary_objects.py for one that hinders correct programs.
"""
