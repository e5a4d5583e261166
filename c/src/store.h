/* The inside of a kv_store: the client that calls the nodes, and the hot keys in front of it. */
#ifndef STORE_H
#define STORE_H

#include "client.h"
#include "hot_keys.h"

struct kv_store {
    struct hot_keys *hot_keys; /* NULL unless reads may use shared memory */
    const char *miss_reason;   /* of the last read */
    struct client client;
};

/* Begin a public function. Return KV_OK, or an error if `store` or a pointer for a result is NULL. */
static inline int store_begin(kv_store *store, bool has_pointers)
{
    if (store == NULL)
        return KV_INVALID;
    struct client *client = &store->client;
    client->may_have_happened = false;
    client->error[0] = '\0';
    client->deadline = 0; /* set by the first call to a node, which a hot key doesn't need */
    return has_pointers ? KV_OK : client_fail(client, KV_INVALID, "an argument is NULL; pass a pointer");
}

static inline int check_value_size(struct client *client, size_t size)
{
    if (size <= KV_VALUE_MAX)
        return KV_OK;
    return client_fail(client, KV_TOO_LARGE, "the value has %zu bytes; use at most %d", size, KV_VALUE_MAX);
}

#endif
