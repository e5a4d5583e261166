"""The causes of messages, from which the checker learns who has confirmed a read.

A leader may permit a read once a quorum has replied to messages that it sent after the read began.
If it counts an older reply, the read is stale only if another leader has been elected and has
committed a write in those few milliseconds, which hardly ever happens by chance. So the checker
tests the rule itself. It does not look at round numbers, which are the core's way to keep the rule.
"""

from collections import defaultdict

from kvstore.kvd._generated import raft
from kvstore.kvd.raft.messages import Message

_QUESTIONS = (raft.append, raft.heartbeat)
_REPLIES = (raft.append_accepted, raft.append_rejected, raft.heartbeat_reply)


class ReadQuorums:
    """A logical clock that ticks when a read begins, and the times that messages vouch for.

    A leader's message vouches for the time at which it was sent, and a reply for that of the newest
    such message that its sender had received. A follower's request for a read vouches for the start
    of that read.
    """

    def __init__(self) -> None:
        self.now = 0
        self._starts: dict[bytes, int] = {}
        # By the message's `id`. The value keeps it alive, so that no other one gets the same `id`.
        self._times: dict[int, tuple[Message, int]] = {}
        # Follower → leader → the newest time of the leader's messages that the follower received
        self._asked: defaultdict[int, dict[int, int]] = defaultdict(dict)
        # Leader → follower → the newest time of the follower's messages that the leader received
        self._confirmed: defaultdict[int, dict[int, int]] = defaultdict(dict)
        self.newest_permit: defaultdict[int, int] = defaultdict(int)
        """For each node, the start of the newest read that its core has permitted."""

    def on_request(self, read_id: bytes) -> None:
        self.now += 1
        self._starts.setdefault(read_id, self.now)

    def on_permit(self, node: int, read_id: bytes) -> None:
        self.newest_permit[node] = max(self.newest_permit[node], self._starts[read_id])

    def on_send(self, message: Message) -> None:
        if isinstance(message, _QUESTIONS):
            self._times[id(message)] = message, self.now
        elif isinstance(message, _REPLIES):
            self._times[id(message)] = message, self._asked[message.from_].get(message.to, 0)
        elif isinstance(message, raft.read_request):
            self._times[id(message)] = message, self._starts[message.read_id]

    def on_receive(self, message: Message) -> None:
        _, time = self._times.get(id(message), (message, 0))
        times = (self._asked if isinstance(message, _QUESTIONS) else self._confirmed)[message.to]
        times[message.from_] = max(times.get(message.from_, 0), time)

    def confirming_nodes(self, leader: int, read_id: bytes) -> set[int]:
        """Return the leader, and the nodes that it knows to have followed it since a read began."""
        start = self._starts[read_id]
        return {leader, *(node for node, time in self._confirmed[leader].items() if time >= start)}
