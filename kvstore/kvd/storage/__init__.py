"""Durable storage: the write-ahead log, and snapshots.

Guarantees, with the modules that implement them:

1. When `Wal.append` returns, its data is on disk and survives a `kill -9` or a power failure
   (`wal`).
2. A batch is written completely or not at all (`segment_format`).
3. Before `Wal` reopens a log, it makes sure that all data read from it is on disk, even if the
   previous process failed to sync it (`wal`).
4. `read_log` drops an unfinished batch at the end of the log. It reports any other damage as a
   `CorruptionError`, with file, offset and advice. It also rejects a log with missing, shortened,
   renamed or foreign segments, or with a newer format (`recovery`).
5. After a failed write or sync, every call raises `LogUnusableError` until the log is opened again.
   A full disk is the exception: it raises `DiskFullError`, and you can retry the call once there is
   space.
6. Reading a log keeps only one segment in memory at a time, plus the entries that the reader
   retains (`recovery`).
7. Only one process can use a directory (`directory`).
8. A snapshot is renamed to its final name only once it is complete and on disk. Damaged ones are
   reported as `CorruptionError`. Unfinished ones are deleted at startup (`snapshots`). Writing or
   reading a snapshot keeps only one block in memory at a time.

The package knows the index and term of each entry, but not the rules of Raft or the content of
entries and snapshots.
"""
