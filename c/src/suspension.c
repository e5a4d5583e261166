/*
 * A watch that has ended early, and that the next call with the same arguments continues. Starting anew
 * would cost a connection and a login, and the node would search the same revisions again. With a timer
 * signal, it might never get to the end of them.
 */

#include "store.h"

#define WAIT_TOLERANCE (50 * MILLISECOND) /* a caller that waits for a fixed time rounds the rest anew */
#define LONGEST_GAP SECOND /* after which a reply that is waiting may lack too many later changes */
#define CATCH_UP_PERIOD (10 * SECOND)

/* Encode all that decides the reply to a watch, except for how long it waits. NULL means no memory. */
static char *encode_watch(const kv_store *store, kv_watch_args arguments, size_t *size)
{
    arguments.header.cluster_id = store->cluster.id;
    arguments.wait_ms = 0;
    char *bytes = malloc(*size = xdr_sizeof(CODEC(xdr_kv_watch_args), &arguments));
    if (bytes != NULL) {
        XDR stream;
        xdrmem_create(&stream, bytes, *size, XDR_ENCODE);
        xdr_kv_watch_args(&stream, &arguments);
    }
    return bytes;
}

static void swap_connections(kv_store *store)
{
    struct connection *spare = store->spare_connection;
    store->spare_connection = store->connection;
    store->connection = spare;
}

void suspend_watch(kv_store *store, const kv_watch_args *arguments, const struct plan *plan)
{
    struct suspension *suspension = &store->suspension;
    suspension->arguments = encode_watch(store, *arguments, &suspension->size);
    suspension->plan = *plan;
    suspension->process = process_identity();
    suspension->time = now();
    strcpy(suspension->error, store->error);
    suspension->is_active = true;
    if (store->connection->suspended_poll_end != 0)
        swap_connections(store);
}

static bool is_same_watch(const kv_store *store, const kv_watch_args *arguments)
{
    const struct suspension *suspension = &store->suspension;
    size_t size;
    char *bytes = suspension->arguments ? encode_watch(store, *arguments, &size) : NULL;
    bool is_same = bytes && size == suspension->size && memcmp(bytes, suspension->arguments, size) == 0;
    free(bytes);
    return is_same;
}

static bool has_old_reply(const kv_store *store)
{
    const struct connection *spare = store->spare_connection;
    return spare->suspended_poll_end != 0 && now() > store->suspension.time + LONGEST_GAP &&
           wait_in_call(NULL, spare->socket.fd, POLLIN, 0, false) == 0;
}

bool resume_watch(kv_store *store, const kv_watch_args *arguments, int64_t poll_end, struct plan *plan)
{
    struct suspension *suspension = &store->suspension;
    if (!suspension->is_active)
        return false;
    struct connection *spare = store->spare_connection;
    bool can_resume = suspension->process == process_identity() && is_same_watch(store, arguments) &&
                      spare->suspended_poll_end <= poll_end + WAIT_TOLERANCE && !has_old_reply(store);
    free(suspension->arguments);
    suspension->arguments = NULL;
    suspension->is_active = false;
    if (can_resume)
        *plan = suspension->plan;
    if (spare->suspended_poll_end != 0 && can_resume) {
        store->cluster.current = spare->address - store->cluster.nodes;
        swap_connections(store);
    } else if (spare->suspended_poll_end != 0) {
        connection_close(spare); /* which ends the poll at the node */
        suspension->catch_up_until = now() + CATCH_UP_PERIOD;
    }
    return can_resume;
}
