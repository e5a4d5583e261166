"""The Raft consensus core: one member of a group, without clock, network, disk or randomness.

`core.Raft` is the member. The program that uses it, the *driver*, passes in ticks, messages and
requests, and then calls `take_output` until that returns None. A § in this package refers to
D. Ongaro, *Consensus: Bridging Theory and Practice* (2014).

`Raft` is the only way in. Its state, log and roles are private, and it returns only values that it
no longer uses or that cannot change. A driver may import `core`, `options`, `output`, `messages`,
`members` and `errors`; `.importlinter` protects the other modules.

Duties of the driver
====================

1.  Send the `messages` of each `Output`. They may be lost, delayed, duplicated or reordered. The
    core holds back whatever has to wait for the disk.
2.  Make each `write` durable, after all earlier ones, and then call `written`. After a restart,
    create the core from what is on disk. A node that has lost any of it must not return under its
    old id, since it could vote twice.
3.  Apply the entries in `to_apply` in order, and call `applied`. For a membership change among
    them, call `set_members` first.
4.  Move the content of snapshots, of which the core knows only the position. Make one if
    `Status.wants_snapshot` is True, and pass each one to `offer_snapshot`. Send it along with an
    `install_snapshot`, and call `report_snapshot` whatever the outcome. Store it before you pass
    that message to `receive`, and load it once a `write` names it.
5.  Never reuse the id of a read, not even after a restart.

Everything else, such as `send_postponed` or `report_unreachable`, only affects speed. A proposal or
a read can be lost without notice when the leader changes. After an `InvariantError`, stop the node.

Guarantees
==========

An entry is committed only when a majority has it on disk, and applied only when this node has, too.
A follower that replies to a heartbeat helps to elect no other leader for `election_ticks`, unless
its leader has restarted or asked for that. A driver can build a read lease on this promise, if it
keeps the promise across restarts itself.
"""
