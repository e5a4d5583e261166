"""The store as an NFS volume: a file is a key, and a directory is a prefix that ends in "/".

    NFS, MOUNT ──► service ──► volume ──┬─► handles             how clients refer to files
                     │                  ├─► directories         their entries and their times
                     └─► file_cleaner   ├─► write_back_cache    files that clients are writing
                                        ├─► duplicate_requests  calls that clients may retransmit
                                        ├─► late_calls          calls that clients have given up
                                        ├─► attributes          such as inode numbers
                                        └─► store ──► KvService, engine

`names` converts keys to file names and back. `error_handling` wraps each procedure. All
acknowledged changes are in the store, so clients can fail over to another node.
"""
