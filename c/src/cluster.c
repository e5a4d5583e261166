#include "cluster.h"

#define FIRST_REFRESH_PAUSE SECOND
#define LONGEST_REFRESH_PAUSE (60 * SECOND)
#define STEP_DOWN_TIME (3 * SECOND) /* within which a leader without a quorum has stepped down */

void cluster_init(struct cluster *cluster, uint64_t id)
{
    cluster->id = id;
    cluster->is_confirmed = id != 0;
    cluster->connection = &cluster->connections[0];
    cluster->spare_connection = &cluster->connections[1];
    cluster->connection->security = cluster->spare_connection->security = &cluster->security;
}

void cluster_close(struct cluster *cluster)
{
    connection_close(&cluster->connections[0]);
    connection_close(&cluster->connections[1]);
    tls_unload(&cluster->security.tls);
    explicit_bzero(cluster->security.password, strlen(cluster->security.password));
}

void cluster_adopt(struct cluster *cluster, uint64_t id)
{
    if (id != cluster->id)
        cluster->adoption_time = now();
    cluster->id = id;
}

/*
 * A node serves a call that names a cluster only if it belongs to that one, or to one restored from it.
 * An age of 0 shows that the node has a leader. Without one, its cluster may be abandoned, so it counts
 * only if the caller gets its data, and only until it reports that it has no quorum.
 */
static void learn_cluster(struct cluster *cluster, unsigned procedure, const any_reply *reply)
{
    const kv_reply_header *header = &reply->header;
    int code = reply->result.code;
    bool has_data = procedure == KV_GET || procedure == KV_RANGE || procedure == KV_WATCH;
    bool is_served = code == KV_OK || (code == KV_NOT_FOUND && procedure == KV_GET);
    if (is_served && header->cluster_id != 0 && (cluster->id != 0 || header->age_ms == 0 || has_data)) {
        cluster_adopt(cluster, header->cluster_id);
        cluster->is_confirmed |= header->age_ms == 0;
    } else if (code == KV_NO_QUORUM && !cluster->is_confirmed) {
        cluster_adopt(cluster, 0);
    }
}

int cluster_call(struct cluster *cluster, struct connection *connection, const struct rpc_call *call,
                 kv_request_header *header, void **reply)
{
    /* The node gives up a little earlier than we do, because its error says more than a timeout. */
    int64_t wait = connection->poll_end ? connection->poll_end - now() : 0;
    int64_t silence = connection->socket.limits.silence_timeout;
    header->deadline_ms = (MAX(wait, 0) + silence - MIN(silence / 20, SECOND / 10)) / MILLISECOND + 1;
    header->cluster_id = cluster->id;
    header->name_space.name_space_val = cluster->name_space;
    header->name_space.name_space_len = strlen(cluster->name_space);
    /* A reinstalled node may have just started as a cluster of its own. It rejects calls with `hops`,
       which says that we know other nodes. A follower can't forward those, so it gets a second one. */
    header->hops = !cluster->id && (cluster->configured_count > 1 || connection->address->peer_count > 1);
    int code = connection_call(connection, call, header, reply);
    if (code == KV_OK && header->hops && ((any_reply *) *reply)->result.code == KV_NOT_LEADER) {
        free(*reply);
        *reply = NULL;
        header->hops = 0;
        code = connection_call(connection, call, header, reply);
    }
    if (code == KV_OK)
        learn_cluster(cluster, call->procedure, *reply);
    return code;
}

int cluster_ask_status(struct cluster *cluster, struct connection *connection, kv_status_reply **reply)
{
    static const struct rpc_call call = {KV_PROGRAM, KV_V1, KV_STATUS, CODEC(xdr_kv_status_args),
                                         CODEC(xdr_kv_status_reply), 0, sizeof **reply};
    void *block = NULL;
    int code = cluster_call(cluster, connection, &call, &(kv_request_header) {0}, &block);
    *reply = block;
    if (code == KV_OK && (*reply)->result.code == KV_OK)
        cluster->uses_etcd = *status_property(*reply, "engine") != '\0';
    return code;
}

/*
 * A caller has other rights over TCP than on a Unix socket, and local addresses may be a tunnel, so
 * never move from those to the network. For other clients, a member's local address is not ours.
 * Without TLS, a password crosses the network only to the nodes that the application has listed.
 */
static bool is_usable(const struct cluster *cluster, const struct address *member)
{
    bool uses_tcp = false, are_all_local = true;
    for (size_t i = 0; i < cluster->configured_count; i++) {
        uses_tcp |= cluster->nodes[i].host[0] != '/';
        are_all_local &= address_is_local(&cluster->nodes[i]);
    }
    bool has_plain_password = cluster->security.user[0] != '\0' && cluster->security.tls.context == NULL;
    return uses_tcp && member->host[0] != '/' && address_is_local(member) == are_all_local &&
           (are_all_local || !has_plain_password);
}

/* Replace the members. The current node keeps its entry, because the connection points to it. */
static void update_members(struct cluster *cluster, const kv_status_ok *status)
{
    for (size_t i = cluster->configured_count; i < cluster->node_count; i++)
        if (i != cluster->current)
            cluster->nodes[i].host[0] = '\0';
    size_t free_entry = cluster->configured_count;
    for (u_int i = 0; i < status->members.members_len; i++) {
        const char *text = status->members.members_val[i].node.address;
        struct address member;
        bool is_new = address_parse(&member, text, strlen(text)) && is_usable(cluster, &member);
        for (struct address *node = cluster->nodes; node < cluster->nodes + cluster->node_count; node++)
            is_new &= strcmp(node->host, member.host) != 0 || strcmp(node->port, member.port) != 0;
        if (is_new) {
            free_entry += free_entry == cluster->current;
            cluster->nodes[free_entry++] = member;
            cluster->node_count = MAX(cluster->node_count, free_entry);
        }
    }
}

/* The library has no thread for this, so it precedes the first call, and later ones less and less often. */
int cluster_refresh(struct cluster *cluster)
{
    if (now() < cluster->refresh_time + cluster->refresh_pause)
        return KV_OK;
    kv_status_reply *reply;
    int code = cluster_ask_status(cluster, cluster->connection, &reply);
    if (code != KV_OK)
        return code;
    const kv_status_ok *status = &reply->result.kv_status_result_u.ok;
    bool has_leader = reply->result.code == KV_OK && status->leader.id != 0;
    if (has_leader) { /* or else its list may be out of date */
        const struct address *spare = cluster->spare_connection->address;
        if (spare != NULL && spare >= &cluster->nodes[cluster->configured_count] &&
            spare != cluster->connection->address)
            connection_close(cluster->spare_connection); /* another member may get its entry */
        update_members(cluster, status);
        cluster->is_confirmed |= cluster->id != 0 && now() > cluster->adoption_time + STEP_DOWN_TIME;
    }
    int64_t pause = MIN(MAX(cluster->refresh_pause * 3 / 2, FIRST_REFRESH_PAUSE), LONGEST_REFRESH_PAUSE);
    cluster->refresh_pause = has_leader || reply->result.code == KV_DENIED ? pause : 100 * MILLISECOND;
    cluster->refresh_time = now();
    free(reply);
    return KV_OK;
}
