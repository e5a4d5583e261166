"""Errors of the consensus core."""

from _sunrpc_stdlib.pickling import PicklableError


class RaftError(PicklableError):
    """The base class of all errors in this package."""


class ProposalDroppedError(RaftError):
    """A proposal that was not appended. Retry later, or on another node."""


class MalformedMessageError(RaftError):
    """An invalid message. Nothing has changed, and the sender is faulty."""


class InvalidConfChangeError(RaftError):
    """A membership change that cannot be applied."""


class InvariantError(RaftError):
    """An impossible state of the log, the disk or the program. The node must stop."""


class LogConflictError(InvariantError):
    """A conflict between the leader's log and entries that are committed on this node."""

    def __init__(self, index: int) -> None:
        super().__init__(
            f"the leader has another entry in place of entry {index}, which is committed: a member "
            "has lost changes, for example because it ran on an old copy of its data directory. Do "
            "not remove any member or directory; kvctl repair merges the changes"
        )


class LogDamagedError(InvariantError):
    """A log that lacks committed entries, although this node had acknowledged them."""
