#include "suspension.h"

#define WAIT_TOLERANCE (50 * MILLISECOND) /* a caller that waits for a fixed time rounds the rest anew */
#define LONGEST_GAP SECOND /* after which a reply that is waiting may lack too many later changes */
#define CATCH_UP_PERIOD (10 * SECOND)

/* Encode all that decides the reply to a watch, except for how long it waits. NULL means no memory. */
static char *encode_watch(const struct cluster *cluster, kv_watch_args arguments, size_t *size)
{
    arguments.header.cluster_id = cluster->id;
    arguments.wait_ms = 0;
    char *bytes = malloc(*size = xdr_sizeof(CODEC(xdr_kv_watch_args), &arguments));
    if (bytes != NULL) {
        XDR stream;
        xdrmem_create(&stream, bytes, *size, XDR_ENCODE);
        xdr_kv_watch_args(&stream, &arguments);
    }
    return bytes;
}

static void swap_connections(struct cluster *cluster)
{
    struct connection *spare = cluster->spare_connection;
    cluster->spare_connection = cluster->connection;
    cluster->connection = spare;
}

void suspend_watch(struct suspension *suspension, struct cluster *cluster, const kv_watch_args *arguments,
                   const struct plan *plan, const char *error)
{
    suspension->arguments = encode_watch(cluster, *arguments, &suspension->size);
    suspension->plan = *plan;
    suspension->process = process_identity();
    suspension->time = now();
    strcpy(suspension->error, error);
    suspension->is_active = true;
    if (cluster->connection->suspended_poll_end != 0)
        swap_connections(cluster);
}

static bool is_same_watch(const struct suspension *suspension, const struct cluster *cluster,
                          const kv_watch_args *arguments)
{
    size_t size;
    char *bytes = suspension->arguments ? encode_watch(cluster, *arguments, &size) : NULL;
    bool is_same = bytes && size == suspension->size && memcmp(bytes, suspension->arguments, size) == 0;
    free(bytes);
    return is_same;
}

static bool has_old_reply(const struct suspension *suspension, const struct connection *spare)
{
    return spare->suspended_poll_end != 0 && now() > suspension->time + LONGEST_GAP &&
           wait_in_call(NULL, spare->socket.fd, POLLIN, 0, false) == 0;
}

bool resume_watch(struct suspension *suspension, struct cluster *cluster, const kv_watch_args *arguments,
                  int64_t poll_end, struct plan *plan)
{
    if (!suspension->is_active)
        return false;
    struct connection *spare = cluster->spare_connection;
    bool can_resume = suspension->process == process_identity() &&
                      is_same_watch(suspension, cluster, arguments) &&
                      spare->suspended_poll_end <= poll_end + WAIT_TOLERANCE &&
                      !has_old_reply(suspension, spare);
    free(suspension->arguments);
    suspension->arguments = NULL;
    suspension->is_active = false;
    if (can_resume)
        *plan = suspension->plan;
    if (spare->suspended_poll_end != 0 && can_resume) {
        cluster->current = spare->address - cluster->nodes;
        swap_connections(cluster);
    } else if (spare->suspended_poll_end != 0) {
        connection_close(spare); /* which ends the poll at the node */
        suspension->catch_up_until = now() + CATCH_UP_PERIOD;
    }
    return can_resume;
}
