"""The protocols besides kv.x. Each one translates its requests into calls of `kvstore.kvd.service`.

`etcd_compat` and `monitoring` are handlers for the server in `http`.
"""
