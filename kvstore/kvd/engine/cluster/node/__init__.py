"""One node, which accepts proposals and replies once they are durable and applied.

1. The reply to a change is sent after its entry is on the disks of a quorum and applied here.
2. Entries are applied in the order of the log, in the event loop's thread. Reads run there, too, so
   no read sees a partial change.
3. A read needs one of these: a quorum's confirmation that there is no other leader, the leader's
   lease, or the client's consent to a stale read.
4. Queues reject no call, so the server must limit the calls in progress. Every pending call has a
   deadline. After the deadline, the reply says whether the change may still happen.
5. If a write or sync of the log fails, the node stops, because only a restart can find out what is
   on the disk. If the disk is full, the node waits for space.
6. After a restart a node waits for an election timeout before it votes or starts an election. It
   need not wait if the cluster never had another member. The leader of the last term can also be
   re-elected without this wait (see `kvstore.kvd.engine.cluster.replica.first_election`).
7. The replica gets its event loop, threads, clock and random numbers from outside (see
   `kvstore.kvd.engine.cluster.replica.interfaces`), so a test or the simulator can replace them.
"""
