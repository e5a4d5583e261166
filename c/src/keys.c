/* The operations on keys in kv_store.h, as calls of kv.x. */

#include <inttypes.h>

#include "items.h"
#include "leases.h"
#include "retry.h"
#include "store.h"

/* Begin a function. A key may be empty only if it is a prefix. */
static inline int begin(kv_store *store, const void *key, size_t size, bool is_prefix, bool has_pointers)
{
    int code = store_begin(store, has_pointers && (key != NULL || size == 0));
    if (code == KV_OK && size > KV_KEY_MAX)
        return client_fail(&store->client, KV_TOO_LARGE, "the key has %zu bytes; use at most %d", size,
                           KV_KEY_MAX);
    if (code == KV_OK && size == 0 && !is_prefix)
        return client_fail(&store->client, KV_INVALID, "the key is empty; use at least one byte");
    return code;
}

static int fail_without_progress(struct client *client)
{
    return client_fail(client, KV_BAD_REPLY, "the node's cursor does not advance; see its log");
}

/* ------------------------------------------------------------------------------- reads */

static int get_current(struct client *client, const void *key, size_t key_size, kv_item *item, void **reply)
{
    int code = retry_call(client, KV_GET, &(kv_get_args) {.key = OPAQUE(key, key_size)}, reply);
    if (code == KV_OK)
        *item = RESULT(get, *reply)->item;
    return code;
}

static int get(kv_store *store, const void *key, size_t key_size, kv_item *item, void **reply)
{
    if (store->client.max_age_ms != 0)
        return hot_keys_get(store->hot_keys, key, key_size, item, reply, &store->miss_reason);
    store->miss_reason = "the option max_age_ms is 0";
    return get_current(&store->client, key, key_size, item, reply);
}

int kv_store_read(kv_store *store, const void *key, size_t key_size, kv_store_item **item)
{
    struct item_list list = {0};
    kv_item source;
    void *reply = NULL;
    int code = begin(store, key, key_size, false, item != NULL);
    if (code == KV_OK && (code = get(store, key, key_size, &source, &reply)) == KV_OK)
        code = append_item(&store->client, &list, &source, false);
    free(reply);
    if (item != NULL)
        *item = finish_items(&list, code, UINT64_MAX);
    return code;
}

int kv_store_get(kv_store *store, const void *key, size_t key_size, char **value, size_t *value_size)
{
    kv_item item;
    void *reply = NULL;
    char *copy = NULL;
    int code = begin(store, key, key_size, false, value != NULL);
    if (code == KV_OK && (code = get(store, key, key_size, &item, &reply)) == KV_OK) {
        if ((copy = malloc(item.value.value_len + 1)) != NULL)
            memcpy(copy, item.value.value_val, item.value.value_len + 1);
        else
            code = fail_without_memory(&store->client);
    }
    if (reply != NULL)
        free(reply);
    if (value != NULL)
        *value = copy;
    if (value_size != NULL)
        *value_size = copy ? item.value.value_len : 0;
    return code;
}

static bool is_after(const kv_page *page, const kv_page *previous)
{
    u_int size = page->after.after_len, previous_size = previous->after.after_len;
    int order = previous_size ? memcmp(page->after.after_val, previous->after.after_val,
                                       MIN(size, previous_size)) : 0;
    return order > 0 || (order == 0 && size > previous_size);
}

int kv_store_list(kv_store *store, const void *prefix, size_t prefix_size, kv_store_item **items,
                  uint64_t *revision)
{
    kv_range_args arguments = {.range.keys = {.kind = KV_PREFIX, .key = OPAQUE(prefix, prefix_size)}};
    struct item_list list = {0};
    void *reply = NULL;
    int code = begin(store, prefix, prefix_size, true, items != NULL);
    for (bool has_more = true; code == KV_OK && has_more;) {
        void *previous_reply = reply; /* the cursor points into it */
        store->client.deadline = 0;
        if ((code = retry_call(&store->client, KV_RANGE, &arguments, &reply)) == KV_OK) {
            const kv_range_ok *page = &RESULT(range, reply)->ok;
            if ((has_more = page->more) && !is_after(&page->next, &arguments.range.page))
                code = fail_without_progress(&store->client);
            for (u_int i = 0; code == KV_OK && i < page->items.items_len; i++)
                code = append_item(&store->client, &list, &page->items.items_val[i], false);
            arguments.range.page = page->next;
        }
        free(previous_reply);
    }
    uint64_t list_revision = code == KV_OK ? RESULT(range, reply)->ok.revision : 0;
    free(reply);
    if (code == KV_OK)
        client_require_revision(&store->client, list_revision);
    if (revision != NULL)
        *revision = list_revision;
    if (items != NULL)
        *items = finish_items(&list, code, UINT64_MAX);
    return code;
}

/* Poll once, append the events, and advance the position. */
static int poll_events(struct client *client, kv_watch_args *arguments, struct item_list *list)
{
    uint64_t cluster_id = client->cluster.id;
    void *reply;
    client->deadline = 0;
    int code = retry_call(client, KV_WATCH, arguments, &reply);
    /* Whatever the code is, because the next call can no longer tell that the cluster is another. */
    if (code == KV_FUTURE_REVISION || (cluster_id && client->cluster.id && cluster_id != client->cluster.id))
        code = client_fail(client, KV_COMPACTED, "the revision is unknown, as after a restore; list again");
    if (code == KV_OK && !client->interruption.has_request) {
        const kv_watch_ok *ok = &RESULT(watch, reply)->ok;
        kv_watch_position old = arguments->position, next = arguments->position = ok->next;
        bool is_stuck = next.revision == old.revision && next.offset != 0 && next.offset <= old.offset;
        bool lacks_position = next.revision == 0 && !client->interruption.has_signal;
        if (is_stuck && ok->events.events_len == 0)
            code = client_fail(client, KV_UNAVAILABLE, "timed out within a large transaction; try again");
        else if (is_stuck || lacks_position || next.revision < old.revision)
            code = fail_without_progress(client);
        const kv_event *event = ok->events.events_val;
        for (u_int i = 0; code == KV_OK && i < ok->events.events_len; i++, event++)
            code = event->kind == KV_EVENT_PUT || event->kind == KV_EVENT_DELETE
                 ? append_item(client, list, &event->item, event->kind == KV_EVENT_DELETE)
                 : client_fail(client, KV_BAD_REPLY, "an event is of an unknown kind; upgrade this library");
    }
    free(reply);
    return code;
}

/* A reply may end within a revision. The events of that one wait until the rest has arrived. */
int kv_store_watch(kv_store *store, const void *key, size_t key_size, unsigned flags, uint64_t *revision,
                   uint64_t wait_ms, kv_store_item **changes)
{
    if (changes != NULL)
        *changes = NULL;
    int code = begin(store, key, key_size, flags & KV_STORE_PREFIX, revision != NULL && changes != NULL);
    if (code == KV_OK && (flags & ~KV_STORE_PREFIX || *revision >= INT64_MAX))
        return client_fail(&store->client, KV_INVALID,
                           "pass 0 or KV_STORE_PREFIX as flags, and a valid revision");
    if (code != KV_OK)
        return code;
    struct client *client = &store->client;
    kv_key_range keys = {.kind = flags ? KV_PREFIX : KV_SINGLE, .key = OPAQUE(key, key_size)};
    kv_watch_args arguments = {.ranges = {1, &keys}, .position.revision = *revision ? *revision + 1 : 0};
    const kv_watch_position *next = &arguments.position;
    struct item_list list = {0};
    int64_t end = now() + from_ms(wait_ms);
    client->interruption.has_request = client->interruption.has_signal = false;
    do {
        int64_t wait = end - now();
        arguments.flags = wait <= 0 || next->offset != 0 ? KV_WATCH_NO_WAIT : 0;
        /* Even with that flag, `wait_ms` would limit the node's time to fetch past events. */
        arguments.wait_ms = arguments.flags ? 0 : MIN(wait, 3600 * SECOND) / MILLISECOND + 1;
        code = poll_events(client, &arguments, &list);
        if (code != KV_OK || client->interruption.has_request || next->revision == 0)
            break;
        *revision = next->revision - 1;
        if (list.size > 0 && ((kv_store_item *) list.block)->revision < next->revision) {
            client_require_revision(client, *revision);
            break;
        }
    } while (next->offset != 0 || (now() < end && !client->interruption.has_signal));
    *changes = finish_items(&list, code, *revision);
    return code;
}

/* ------------------------------------------------------------------------------- writes */

/* Run one operation in a transaction, if the key has this revision. */
static int write_if(struct client *client, const void *key, size_t key_size, kv_operation operation,
                    uint64_t if_revision, uint64_t *revision)
{
    kv_compare compare = {.keys.key = OPAQUE(key, key_size), .target = KV_TARGET_MOD_REVISION,
                          .number = MIN(if_revision, INT64_MAX)};
    kv_txn_args arguments = {.txn = {.compares = {1, &compare}, .success = {1, &operation}}};
    void *reply;
    int code = retry_call(client, KV_TXN, &arguments, &reply);
    if (code == KV_OK && RESULT(txn, reply)->ok.succeeded)
        *revision = RESULT(txn, reply)->ok.commit.revision;
    else if (code == KV_OK && if_revision == 0)
        code = client_fail(client, KV_CONFLICT, "the key exists; read it, and pass its revision");
    else if (code == KV_OK)
        code = client_fail(client, KV_CONFLICT, "the key is not at revision %" PRIu64 "; read it again",
                           if_revision);
    free(reply);
    return code;
}

/* Put a key, with a condition unless `if_revision` is NULL. */
static int put(struct client *client, const kv_put_op *operation, const uint64_t *if_revision,
               uint64_t *revision)
{
    if (if_revision != NULL)
        return write_if(client, operation->key.key_val, operation->key.key_len,
                        (kv_operation) {KV_OPERATION_PUT, {.put = *operation}}, *if_revision, revision);
    void *reply;
    int code = retry_call(client, KV_PUT, &(kv_put_args) {.put = *operation}, &reply);
    if (code == KV_OK)
        *revision = RESULT(put, reply)->ok.commit.revision;
    free(reply);
    return code;
}

/* Put a key under a new lease. Since that ends with its key, each put drops the lease of the last. */
static int grant_and_put(struct client *client, kv_put_op *operation, const uint64_t *if_revision,
                         uint64_t ttl_ms, uint64_t *revision)
{
    struct lease lease;
    int code = lease_grant(client, LEASE_OF_KEYS, ttl_ms, &lease);
    operation->lease = lease.id;
    if (code != KV_OK)
        return code;
    code = put(client, operation, if_revision, revision);
    if (code != KV_OK && code != KV_LEASE_UNKNOWN && !client->may_have_happened)
        lease_abandon(client, lease.id, ABANDON_TIMEOUT); /* it got no key, so it would stay for its TTL */
    return code;
}

/* The lease can expire before the put arrives. A second try helps after a failover, not on a slow link. */
static int put_with_lease(struct client *client, kv_put_op *operation, const uint64_t *if_revision,
                          uint64_t ttl_ms, uint64_t *revision)
{
    int64_t start = now();
    int code = grant_and_put(client, operation, if_revision, ttl_ms, revision);
    if (code == KV_LEASE_UNKNOWN && now() + (now() - start) < client->deadline) {
        start = now();
        code = grant_and_put(client, operation, if_revision, ttl_ms, revision);
    }
    if (code != KV_LEASE_UNKNOWN)
        return code;
    return client_fail(client, KV_UNAVAILABLE, "the put took %" PRId64 " ms, so its TTL ended before it "
                       "arrived; use a longer ttl_ms than %" PRIu64, (now() - start) / MILLISECOND, ttl_ms);
}

static int begin_put(kv_store *store, const void *key, size_t key_size, const void *value, size_t size,
                     bool has_pointers)
{
    int code = begin(store, key, key_size, false, has_pointers && (value != NULL || size == 0));
    return code == KV_OK ? check_value_size(&store->client, size) : code;
}

static int any_put(kv_store *store, const void *key, size_t key_size, const void *value, size_t value_size,
                   const uint64_t *if_revision, uint64_t ttl_ms, uint64_t *revision)
{
    kv_put_op operation = {.key = OPAQUE(key, key_size), .value = OPAQUE(value, value_size)};
    uint64_t new_revision = 0;
    int code = begin_put(store, key, key_size, value, value_size, true);
    if (code == KV_OK)
        code = ttl_ms ? put_with_lease(&store->client, &operation, if_revision, ttl_ms, &new_revision)
                      : put(&store->client, &operation, if_revision, &new_revision);
    if (revision != NULL)
        *revision = new_revision;
    return code;
}

int kv_store_put(kv_store *store, const void *key, size_t key_size, const void *value, size_t value_size,
                 uint64_t *revision)
{
    return any_put(store, key, key_size, value, value_size, NULL, 0, revision);
}

int kv_store_put_ttl(kv_store *store, const void *key, size_t key_size, const void *value,
                     size_t value_size, uint64_t ttl_ms, uint64_t *revision)
{
    return any_put(store, key, key_size, value, value_size, NULL, ttl_ms, revision);
}

int kv_store_put_if(kv_store *store, const void *key, size_t key_size, uint64_t if_revision,
                    const void *value, size_t value_size, uint64_t ttl_ms, uint64_t *revision)
{
    return any_put(store, key, key_size, value, value_size, &if_revision, ttl_ms, revision);
}

int kv_store_increment(kv_store *store, const void *key, size_t key_size, int64_t by, int64_t *value)
{
    kv_increment_args arguments = {.increment = {OPAQUE(key, key_size), by}};
    void *reply = NULL;
    int code = begin(store, key, key_size, false, true);
    if (code == KV_OK)
        code = retry_call(&store->client, KV_INCREMENT, &arguments, &reply);
    if (value != NULL)
        *value = code == KV_OK ? RESULT(increment, reply)->ok.value : 0;
    free(reply);
    return code;
}

int kv_store_delete(kv_store *store, const void *key, size_t key_size)
{
    kv_delete_args arguments = {.deletion.keys.key = OPAQUE(key, key_size)};
    void *reply = NULL;
    int code = begin(store, key, key_size, false, true);
    if (code == KV_OK && (code = retry_call(&store->client, KV_DELETE, &arguments, &reply)) == KV_OK &&
        RESULT(delete, reply)->ok.deleted.count == 0)
        code = client_fail(&store->client, KV_NOT_FOUND, "key not found");
    free(reply);
    return code;
}

int kv_store_delete_if(kv_store *store, const void *key, size_t key_size, uint64_t if_revision)
{
    kv_operation deletion = {KV_OPERATION_DELETE, {.deletion.keys.key = OPAQUE(key, key_size)}};
    int code = begin(store, key, key_size, false, true);
    if (code != KV_OK)
        return code;
    return write_if(&store->client, key, key_size, deletion, if_revision, &(uint64_t) {0});
}

/* Renew the lease of a registration, whose key is `item`. Put the value if that is another. */
static int renew(struct client *client, const kv_item *item, const kv_put_op *operation)
{
    if (item->lease != operation->lease)
        return KV_CONFLICT;
    int code = lease_renew(client, &(struct lease) {.id = item->lease});
    u_int size = operation->value.value_len;
    bool is_same = item->value.value_len == size &&
                   (size == 0 || memcmp(item->value.value_val, operation->value.value_val, size) == 0);
    uint64_t revision = item->mod_revision;
    return code != KV_OK || is_same ? code : put(client, operation, &revision, &revision);
}

int kv_store_register(kv_store *store, const void *key, size_t key_size, const void *value,
                      size_t value_size, uint64_t ttl_ms, uint64_t *lease)
{
    int code = begin_put(store, key, key_size, value, value_size, lease != NULL);
    if (code != KV_OK)
        return code;
    struct client *client = &store->client;
    if (ttl_ms == 0)
        return client_fail(client, KV_INVALID, "ttl_ms is 0; pass a time, such as 10000");
    kv_put_op operation = {OPAQUE(key, key_size), OPAQUE(value, value_size), *lease, 0};
    bool is_first = *lease == 0;
    if (!is_first) /* keep trying for as long as the lease lasts, if the call is on time */
        client->deadline = now() + MIN(client->timeout, from_ms(ttl_ms) / 3 * 2);
    /* The first call reads too, so that a missing right shows at once. */
    kv_item item = {0};
    void *reply;
    if ((code = get_current(client, key, key_size, &item, &reply)) == KV_OK && !is_first)
        code = renew(client, &item, &operation);
    free(reply);
    if (code == KV_NOT_FOUND || code == KV_LEASE_UNKNOWN || (code == KV_OK && is_first)) {
        if (!is_first)
            client->deadline = 0; /* the lease is lost, so there is no more hurry */
        /* In etcd, an expired lease's key lingers for a moment. It is still ours to replace. */
        uint64_t revision = code == KV_LEASE_UNKNOWN ? item.mod_revision : 0;
        code = put_with_lease(client, &operation, is_first ? NULL : &revision, ttl_ms, &revision);
        if (code == KV_CONFLICT && revision != 0)
            code = put_with_lease(client, &operation, &(uint64_t) {0}, ttl_ms, &revision);
        if (code == KV_OK || (client->may_have_happened && !is_first))
            *lease = operation.lease;
    }
    return code != KV_CONFLICT ? code
                               : client_fail(client, code, "somebody else has put the key; use another");
}

int kv_store_unregister(kv_store *store, uint64_t lease)
{
    int code = store_begin(store, true);
    if (code == KV_OK && lease != 0)
        code = lease_revoke(&store->client, lease);
    if (code != KV_LEASE_UNKNOWN)
        return code;
    store->client.may_have_happened = false;
    return client_succeed(&store->client);
}
