/* Reads with a maximum age: from the segment of a node on this host, or after a miss from a node. */
#ifndef HOT_KEYS_H
#define HOT_KEYS_H

#include "client.h"

/* Return NULL without memory. The client must have its nodes and its namespace already. */
struct hot_keys *hot_keys_open(struct client *client);
void hot_keys_close(struct hot_keys *hot);

/* Read with the client's maximum age. `item` points into `*reply`, or is valid until the next read. */
int hot_keys_get(struct hot_keys *hot, const void *key, size_t key_size, kv_item *item, void **reply,
                 const char **miss_reason);

#endif
