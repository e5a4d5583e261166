/*
 * All procedures of kv.x, with the retries and codes of kv_store.h. For each one, such as KV_LEASE_GRANT,
 * there is a function with its name in lower case:
 *
 *     kv_lease_grant_args arguments = {.ttl_ms = 10000};
 *     kv_lease_grant_reply *reply;
 *     if (kv_store_call_lease_grant(store, &arguments, &reply) == KV_OK)
 *         lease = reply->result.kv_lease_grant_result_u.ok.lease;
 *     free(reply);
 *
 * Zero the arguments that you don't set. Of their header, the library uses only the consistency, the
 * minimum revision, the maximum age, the trace id and the extensions; the rest comes from the store. A
 * header that names another cluster or namespace gets KV_INVALID.
 *
 * The reply is one block, in which a NUL follows each key and value. It also carries the details of an
 * error that a node has decided, such as KV_COMPACTED, and is NULL after other errors. So always free it.
 * If you need only the code, pass NULL for `reply`.
 *
 * A watch without a position returns at once, to give you one. Otherwise it waits for at most 10 seconds,
 * and less after a signal or kv_store_interrupt. The etcd engine executes a retried lease grant or
 * revocation again.
 *
 * This header includes libtirpc's, which define names such as SUCCESS and CALL. If your program has those
 * too, include it in a file of its own.
 */
#ifndef KV_STORE_CALL_H
#define KV_STORE_CALL_H

#include <stdlib.h>

#include "kv.h"
#include "kv_store.h"

#ifdef __cplusplus
extern "C" {
#endif

/* Call the functions below instead, which let the compiler check the types. */
int kv_store_call(kv_store *store, unsigned procedure, const void *arguments, void **reply);

#define KV_STORE_PROCEDURES(X)                                                                       \
    X(status, KV_STATUS) X(get, KV_GET) X(put, KV_PUT) X(delete, KV_DELETE) X(range, KV_RANGE)       \
    X(txn, KV_TXN) X(watch, KV_WATCH) X(compact, KV_COMPACT) X(lease_grant, KV_LEASE_GRANT)          \
    X(lease_revoke, KV_LEASE_REVOKE) X(lease_keepalive, KV_LEASE_KEEPALIVE)                          \
    X(lease_ttl, KV_LEASE_TTL) X(lease_list, KV_LEASE_LIST) X(session_open, KV_SESSION_OPEN)   \
    X(increment, KV_INCREMENT)

#define KV_STORE_DEFINE(name, procedure)                                                             \
    static inline int kv_store_call_##name(kv_store *store, const kv_##name##_args *arguments,       \
                                           kv_##name##_reply **reply)                                \
    {                                                                                                \
        void *block;                                                                                 \
        int code = kv_store_call(store, procedure, arguments, reply ? &block : NULL);                \
        if (reply)                                                                                   \
            *reply = (kv_##name##_reply *) block;                                                    \
        return code;                                                                                 \
    }
KV_STORE_PROCEDURES(KV_STORE_DEFINE)
#undef KV_STORE_DEFINE

#ifdef __cplusplus
}
#endif
#endif
