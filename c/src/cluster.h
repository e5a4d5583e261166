/* Which cluster a store belongs to, which members it can fall back on, and its connections to them. */
#ifndef CLUSTER_H
#define CLUSTER_H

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

    char name_space[KV_NAME_MAX + 1];
    struct security security;
    /* Calls use the first. The two change places, so that a suspended poll is in nobody's way. */
    struct connection *connection, *spare_connection, connections[2];
};

/* Prepare the connections. Unless `id` is 0, accept only that cluster. */
void cluster_init(struct cluster *cluster, uint64_t id);
void cluster_close(struct cluster *cluster); /* also without cluster_init */

/* Call the node of an open connection once, with the store's part of the header. */
int cluster_call(struct cluster *cluster, struct connection *connection, const struct rpc_call *call,
                 kv_request_header *arguments, void **reply);
int cluster_ask_status(struct cluster *cluster, struct connection *connection, kv_status_reply **reply);
void cluster_adopt(struct cluster *cluster, uint64_t id);

/* Learn the members from the node of `cluster->connection`, if that is due. */
int cluster_refresh(struct cluster *cluster);

#endif
