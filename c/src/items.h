/* The items that a function returns, in one block that the caller frees. */
#ifndef ITEMS_H
#define ITEMS_H

#include "client.h"

/* A block in which each item is followed by its key and value. It gets its pointers once it is whole. */
struct item_list {
    char *block;
    size_t size, capacity;
};

int append_item(struct client *client, struct item_list *list, const kv_item *source, bool is_deleted);

/* Link the items up to a revision, and return the first. After an error, or without any, return NULL. */
kv_store_item *finish_items(struct item_list *list, int code, uint64_t max_revision);

#endif
