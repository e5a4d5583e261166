/*
 * The inside of a kv_store. From the top down: keys.c has the operations, which read hot_keys.c or go
 * through retry.c to the nodes that cluster.c knows. suspension.c keeps a watch that has ended early.
 * store.c opens and closes it all.
 */
#ifndef STORE_H
#define STORE_H

#include "connection.h"

enum { NODES_MAX = 2 * KV_NODES_MAX + 1 }; /* configured ones, members, and a former member in use */

/* The cluster's identity and nodes, as far as this store knows them. */
struct cluster {
    uint64_t id;       /* 0 until a reply has data, or shows that there is a leader */
    bool is_confirmed; /* it has shown a quorum, so it is not an abandoned cluster */
    bool uses_etcd;
    int64_t adoption_time, refresh_time, refresh_pause;
    int64_t latency; /* of the slowest recent reply */
    size_t configured_count, node_count;
    size_t current; /* the node for the next attempt */
    size_t last_member;
    struct address nodes[NODES_MAX]; /* the configured ones, then members; a free entry has no host */
};

/* The attempts of a call so far. In each round, every node gets one. */
struct plan {
    int64_t round_time, pause, requested_pause;
    int64_t round_start; /* when the pause before this round ends */
    int64_t wasted_time; /* by attempts at the current node that kv_store_interrupt has cut short */
    bool has_tried_member;
    uint8_t attempts[NODES_MAX]; /* in this round */
    uint8_t failures[NODES_MAX]; /* lasting ones, in a row */
};

/* A watch that has ended early. If its poll is still at a node, the spare connection has it. */
struct suspension {
    bool is_active;
    char *arguments; /* encoded; NULL without memory */
    size_t size;
    uint64_t process;
    int64_t time;
    struct plan plan;
    char error[TEXT_BYTES]; /* of its last attempt */
    int64_t catch_up_until; /* a while after a poll was dropped, because the next watch was another */
};

struct kv_store {
    int64_t timeout;
    unsigned max_age_ms;
    char name_space[KV_NAME_MAX + 1];
    struct hot_keys *hot_keys; /* NULL unless reads may use shared memory */
    uint64_t min_revision;     /* for reads with a maximum age */
    int64_t required_at;       /* when a revision was last required */
    kv_session_open_ok session; /* zero until a write needs one */
    uint64_t session_owner, sequence;

    /* The current or the last call. */
    int64_t deadline;
    bool may_have_happened;
    const char *miss_reason;
    char error[TEXT_BYTES];

    struct interruption interruption;
    struct suspension suspension;

    /* Calls use the first. The two change places, so that a suspended poll is in nobody's way. */
    struct connection *connection, *spare_connection, connections[2];
    struct cluster cluster;
    struct security security;
};

/* Begin a public function. Return KV_OK, or an error if `store` or a pointer for a result is NULL. */
int store_begin(kv_store *store, bool has_pointers);
int store_fail(kv_store *store, int code, const char *format, ...) __attribute__((format(printf, 3, 4)));

static inline int store_succeed(kv_store *store)
{
    store->error[0] = '\0';
    return KV_OK;
}

/* Call a procedure with retries until `store->deadline`. The reply is as in kv_store_call.h. */
int store_call(kv_store *store, unsigned procedure, const void *arguments, void **reply);

void suspend_watch(kv_store *store, const kv_watch_args *arguments, const struct plan *plan);

/* Restore the suspended watch and its plan, if it's the same and still of use. Otherwise, drop it. */
bool resume_watch(kv_store *store, const kv_watch_args *arguments, int64_t poll_end, struct plan *plan);

/* Call the node of an open connection once, with the store's part of the header. */
int cluster_call(kv_store *store, struct connection *connection, const struct rpc_call *call,
                 kv_request_header *arguments, void **reply);
int cluster_ask_status(kv_store *store, struct connection *connection, kv_status_reply **reply);
void cluster_adopt(struct cluster *cluster, uint64_t id);

/* Learn the members from the node of the store's open connection, if that is due. */
int cluster_refresh(kv_store *store);

const char *status_property(const kv_status_reply *reply, const char *name);

struct hot_keys *hot_keys_open(const kv_store *store);
void hot_keys_close(struct hot_keys *hot_keys);

/* Read with the store's maximum age. `item` points into `*reply`, or is valid until the next read. */
int hot_keys_get(kv_store *store, const void *key, size_t key_size, kv_item *item, void **reply);

#endif
