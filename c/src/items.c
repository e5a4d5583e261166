#include "items.h"

static size_t item_size(size_t key_size, size_t value_size)
{
    return (sizeof(kv_store_item) + key_size + 1 + value_size + 1 + 7) / 8 * 8;
}

int append_item(struct client *client, struct item_list *list, const kv_item *source, bool is_deleted)
{
    size_t key_size = source->key.key_len, value_size = is_deleted ? 0 : source->value.value_len;
    size_t size = list->size + item_size(key_size, value_size);
    if (size > list->capacity) {
        list->capacity = MAX(size, list->capacity + list->capacity / 2);
        char *block = list->block ? realloc(list->block, list->capacity) : malloc(list->capacity);
        if (block == NULL)
            return fail_without_memory(client);
        list->block = block;
    }
    kv_store_item *item = (kv_store_item *) (list->block + list->size);
    *item = (kv_store_item) {.value = is_deleted ? NULL : "", .key_size = key_size,
                             .value_size = value_size, .revision = source->mod_revision,
                             .create_revision = source->create_revision};
    char *value = mempcpy(item + 1, source->key.key_val, key_size);
    *value++ = '\0';
    *(char *) mempcpy(value, source->value.value_val, value_size) = '\0';
    list->size = size;
    return KV_OK;
}

kv_store_item *finish_items(struct item_list *list, int code, uint64_t max_revision)
{
    kv_store_item *first = NULL, **link = &first;
    for (size_t offset = 0; code == KV_OK && offset < list->size;) {
        kv_store_item *item = (kv_store_item *) (list->block + offset);
        if (item->revision > max_revision)
            break;
        item->key = (char *) (item + 1);
        item->value = item->value ? item->key + item->key_size + 1 : NULL;
        *link = item;
        link = &item->next;
        offset += item_size(item->key_size, item->value_size);
    }
    if (first == NULL)
        free(list->block);
    return first;
}
