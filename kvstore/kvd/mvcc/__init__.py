"""The replicated state machine, a versioned key-value store (MVCC) that only log entries change.

1. Two state machines that applied the same entries are equal. Nothing here reads a clock, a random
   number or a setting. The time comes from commands (`clock_ms`).
2. A command is applied completely, or rejected without any change except in its session.
3. Each command that changes keys creates one revision, one higher than the last.
4. A read sees exactly one revision, even if changes are applied meanwhile. If that revision is
   compacted before the read ends, the read gets an error.
5. A change in a session is applied only once. Its result is kept for retries until the client
   acknowledges it. If the session has been evicted, the change is rejected.
6. A *pin* is the complete state at one log entry. Restoring it yields an equal state machine.
7. `collect` removes compacted versions later. This affects only the memory in use. A pin delays the
   removal, but not the compaction itself.
8. All data is limited in size (`command_results`), and so is the work of each call.
9. Only one thread may use a state machine at a time. No call blocks.
"""
