/*
 * The inside of a kv_store. From the top down: keys.c has the operations, which read hot_keys.c or go
 * through retry.c to the nodes that cluster.c knows. store.c opens and closes it all.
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

    struct connection connection;
    struct cluster cluster;
    struct security security;
};

/* Begin a public function. Return KV_OK, or an error if `store` or a pointer for a result is NULL. */
int store_begin(kv_store *store, bool has_pointers);
int store_fail(kv_store *store, int code, const char *format, ...) __attribute__((format(printf, 3, 4)));

/* Call a procedure with retries until `store->deadline`. The reply is as in kv_store_call.h. */
int store_call(kv_store *store, unsigned procedure, const void *arguments, void **reply);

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
