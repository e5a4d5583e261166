/* The names of the codes in kv_store.h and kv.x. */

#include "codes.h"

#define DESCRIBE(code, meaning) case code: return #code ": " meaning

const char *kv_store_strerror(int code)
{
    switch (code) {
        DESCRIBE(KV_OK, "success");
        DESCRIBE(KV_NOT_FOUND, "the key does not exist");
        DESCRIBE(KV_INVALID, "an argument is wrong");
        DESCRIBE(KV_TOO_LARGE, "an argument exceeds its limit");
        DESCRIBE(KV_COMPACTED, "the revision is no longer available");
        DESCRIBE(KV_FUTURE_REVISION, "the revision does not exist yet");
        DESCRIBE(KV_UNSUPPORTED, "the node does not support the call");
        DESCRIBE(KV_UNKNOWN_EXTENSION, "the node does not know an extension of the call");
        DESCRIBE(KV_WRONG_CLUSTER, "the nodes belong to another cluster");
        DESCRIBE(KV_DENIED, "the policy, the login or TLS has refused the call");
        DESCRIBE(KV_BUSY, "the node is overloaded");
        DESCRIBE(KV_DEADLINE, "the node has run out of time");
        DESCRIBE(KV_NO_QUORUM, "the node cannot reach a majority");
        DESCRIBE(KV_NOT_LEADER, "the node is not the leader");
        DESCRIBE(KV_SESSION_UNKNOWN, "the session has ended");
        DESCRIBE(KV_SESSION_REQUIRED, "the call needs a session");
        DESCRIBE(KV_OUTCOME_FORGOTTEN, "the result of the write is no longer known");
        DESCRIBE(KV_LEASE_UNKNOWN, "the lease does not exist");
        DESCRIBE(KV_LEASE_EXISTS, "the lease exists already");
        DESCRIBE(KV_NO_SPACE, "the cluster is full");
        DESCRIBE(KV_STALE, "the node's data is too old");
        DESCRIBE(KV_UNAVAILABLE, "no node could serve the call in time");
        DESCRIBE(KV_FAILED, "the nodes have failed, and need an operator");
        DESCRIBE(KV_CONFLICT, "somebody else has written the key");
        DESCRIBE(KV_NO_MEMORY, "out of memory");
        DESCRIBE(KV_BAD_REPLY, "the reply is malformed, or not from a node");
        DESCRIBE(KV_LOCK_TIMEOUT, "the wait has ended without the lock");
        DESCRIBE(KV_LOCK_LOST, "the lock is no longer held");
    }
    return "unknown code";
}
