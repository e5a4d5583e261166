"""Helpers for the tests of all packages. They import nothing from the other test directories.

A helper for one package lives next to its tests, and the nearest `conftest.py` lists it. Here are:

- `processes/fork_server.py`: `run`, `start` and `FORKED_PYTHON` start our commands or a Python
  script without half a second of imports. `PrivateHost` uses them, too.
- `processes/breakpoints.py`: kill or stop a process at each of its steps, or do something else
  there.
- `processes/interrupts.py`: `repeat_until_interrupted` is a loop that a real signal interrupts.
- `environment/network_namespaces.py`: private hosts, and `run_in_process`, which runs a command in
  the test's own process.
- `environment/file_access.py`: a file with an ACL, and its mode, owner and ACL.
- `environment/other_users.py`: `with stranger():` opens files and sockets as another user, and
  `as_user` runs that user's commands.
- `environment/ipc_packages.py`: `needs_posix_ipc`, `needs_sysv_ipc` and `TRANSPORT_CASES` skip
  where a package is missing.
- `plugins/operation_counts.py`: counts of checked operations, which pytest and `make prove` print.
"""
