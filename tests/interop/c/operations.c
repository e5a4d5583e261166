#include "operations.h"

#define KEY KV_STRING("k")
#define VALUE KV_STRING("v")
#define BYTES(text) {sizeof text - 1, (char *) text}
#define UNSET ((void *) 1) /* a result that the library must overwrite */

enum { TTL_MS = 3600000 };

uint64_t watch_ms = 60000;
static uint64_t key_revision = 5;

/* Read each byte, so that the sanitizer checks them. */
static void check_bytes(const char *bytes, size_t size)
{
    for (size_t i = 0; i < size; i++)
        (void) ((const volatile char *) bytes)[i];
    CHECK(bytes[size] == '\0');
}

static int free_items(int code, kv_store_item *items)
{
    CHECK(code == KV_OK || items == NULL);
    for (const kv_store_item *item = items; item != NULL; item = item->next) {
        check_bytes(item->key, item->key_size);
        check_bytes(item->value ? item->value : "", item->value_size);
    }
    free(items);
    return code;
}

static int check_revision(int code, const uint64_t *revision)
{
    CHECK(code == KV_OK || *revision == 0);
    return code;
}

/* ------------------------------------------------------------------------------- preparations */

static int put_key(kv_store *store)
{
    return kv_store_put(store, KEY, VALUE, &key_revision);
}

/* Short items take more room when decoded than the library guesses, and the list has to grow. */
static int put_keys(kv_store *store)
{
    static const char letters[] = "abcdefghijklmnopqrstuvwxyz";
    kv_operation puts[sizeof letters - 1];
    for (size_t i = 0; i < sizeof puts / sizeof *puts; i++)
        puts[i] = (kv_operation) {KV_OPERATION_PUT, {.put.key = {1, (char *) letters + i}}};
    kv_txn_reply *reply;
    kv_txn_args arguments = {.txn.success = {sizeof puts / sizeof *puts, puts}};
    int code = kv_store_call_txn(store, &arguments, &reply);
    free(reply);
    return code;
}

static int grant_lease(kv_store *store);

/* Put the key as a registration does, but with a lease that a recording can rely on. */
static int register_key(kv_store *store)
{
    kv_put_reply *reply = NULL;
    kv_put_args arguments = {.put = {BYTES("k"), BYTES("v"), LEASE, 0}};
    int code = grant_lease(store) || kv_store_call_put(store, &arguments, &reply);
    free(reply);
    return code;
}

static int lose_registration(kv_store *store)
{
    return register_key(store) || kv_store_delete(store, KEY);
}

/* An operation that has failed may have left its key in the queue. */
static int break_lock(kv_store *store)
{
    kv_store_item *holder;
    int code;
    while ((code = kv_store_lock_holder(store, KEY, &holder)) == KV_OK) {
        kv_lease_revoke_args arguments = {.lease = strtoull(strchr(holder->key, '~') + 1, NULL, 16)};
        free(holder);
        CHECK(kv_store_call_lease_revoke(store, &arguments, NULL) == KV_OK);
    }
    return code != KV_NOT_FOUND;
}

static int take_lock(kv_store *store)
{
    kv_store_lock *lock = NULL;
    int code = break_lock(store) || kv_store_lock_acquire(store, KEY, VALUE, TTL_MS, 0, &lock);
    free(lock);
    return code;
}

/* ------------------------------------------------------------------------------- kv_store.h */

static int get(kv_store *store)
{
    char *value = UNSET;
    size_t size = 1;
    int code = kv_store_get(store, KEY, &value, &size);
    CHECK((code == KV_OK) == (value != NULL));
    check_bytes(value ? value : "", size);
    free(value);
    return code;
}

static int read_key(kv_store *store)
{
    kv_store_item *item = UNSET;
    int code = kv_store_read(store, KEY, &item);
    CHECK(code != KV_OK || (item != NULL && item->next == NULL));
    return free_items(code, item);
}

static int list(kv_store *store)
{
    kv_store_item *items = UNSET;
    uint64_t revision = 1;
    int code = kv_store_list(store, "", 0, &items, &revision);
    return free_items(check_revision(code, &revision), items);
}

static int watch_from(kv_store *store, uint64_t start, uint64_t wait_ms)
{
    kv_store_item *changes = UNSET;
    uint64_t revision = start;
    int code = kv_store_watch(store, "", 0, KV_STORE_PREFIX, &revision, wait_ms, &changes);
    CHECK(revision >= start);
    return free_items(code, changes);
}

static int watch(kv_store *store) { return watch_from(store, key_revision - 1, watch_ms); }
static int watch_from_now(kv_store *store) { return watch_from(store, 0, 0); }
static int watch_until_signal(kv_store *store) { return watch_from(store, key_revision, watch_ms); }

#define WRITE(name, function, ...)                                                \
    static int name(kv_store *store)                                              \
    {                                                                             \
        uint64_t revision = 1;                                                    \
        return check_revision(function(store, __VA_ARGS__, &revision), &revision); \
    }
WRITE(put, kv_store_put, KEY, VALUE)
WRITE(put_ttl, kv_store_put_ttl, KEY, VALUE, TTL_MS)
WRITE(put_if, kv_store_put_if, KEY, key_revision, VALUE, 0)
WRITE(put_if_absent, kv_store_put_if, KEY, 0, VALUE, TTL_MS)

static int increment(kv_store *store) { return kv_store_increment(store, KV_STRING("count"), 1, NULL); }
static int delete_key(kv_store *store) { return kv_store_delete(store, KEY); }
static int delete_if(kv_store *store) { return kv_store_delete_if(store, KEY, key_revision); }

static int renew(kv_store *store)
{
    return kv_store_register(store, KEY, KV_STRING("new"), TTL_MS, &(uint64_t) {LEASE});
}

static int unregister(kv_store *store) { return kv_store_unregister(store, LEASE); }

static int register_first(kv_store *store)
{
    return kv_store_register(store, KEY, VALUE, TTL_MS, &(uint64_t) {0});
}

static int use_lock(kv_store *store, uint64_t wait_ms)
{
    kv_store_lock *lock = UNSET;
    int code = kv_store_lock_acquire(store, KEY, VALUE, TTL_MS, wait_ms, &lock);
    CHECK((code == KV_OK) == (lock != NULL));
    if (code == KV_OK) {
        check_bytes(lock->key, lock->key_size);
        code = kv_store_lock_renew(store, lock);
    }
    if (code == KV_OK)
        return kv_store_lock_release(store, lock);
    CHECK(code != KV_LOCK_LOST || kv_store_lock_remaining_ms(lock) == 0);
    free(lock); /* a release would replace the error */
    return code;
}

static int lock_at_once(kv_store *store) { return use_lock(store, 0); }
static int lock_in_vain(kv_store *store) { return use_lock(store, 30); }

static int read_holder(kv_store *store)
{
    kv_store_item *holder = UNSET;
    int code = kv_store_lock_holder(store, KEY, &holder);
    return free_items(code, holder);
}

/* ------------------------------------------------------------------------------- kv_store_call.h */

#define CALL_WITH(name, ...)                                                          \
    static int call_##name(kv_store *store)                                           \
    {                                                                                 \
        kv_##name##_reply *reply = UNSET;                                             \
        int code = kv_store_call_##name(store, &(kv_##name##_args) {__VA_ARGS__}, &reply); \
        CHECK(reply == NULL ? code != KV_OK : reply->result.code == code);            \
        CHECK(reply == NULL || (code != KV_NO_MEMORY && code != KV_BAD_REPLY));       \
        free(reply);                                                                  \
        return code;                                                                  \
    }

static kv_key_range all_keys = {.kind = KV_PREFIX};
static kv_operation steps[] = {
    {KV_OPERATION_RANGE, {.range.keys.key = BYTES("k")}},
    {KV_OPERATION_PUT, {.put = {.key = BYTES("k"), .flags = KV_PREVIOUS}}},
    {KV_OPERATION_DELETE, {.deletion = {.keys.key = BYTES("x"), .flags = KV_PREVIOUS}}},
};

CALL_WITH(status, .header.hops = 0)
CALL_WITH(get, .key = BYTES("k"))
CALL_WITH(put, .put = {.key = BYTES("k"), .flags = KV_PREVIOUS})
CALL_WITH(delete, .deletion = {.keys.key = BYTES("k"), .flags = KV_PREVIOUS})
CALL_WITH(increment, .increment = {BYTES("count"), -2})
CALL_WITH(range, .range = {.keys = all_keys, .limit = 2})
CALL_WITH(txn, .txn.success = {3, steps})
CALL_WITH(watch, .ranges = {1, &all_keys}, .position.revision = key_revision, .wait_ms = watch_ms,
          .flags = KV_PREVIOUS)
CALL_WITH(compact, .revision = key_revision)
CALL_WITH(lease_grant, .ttl_ms = TTL_MS, .lease = LEASE)
CALL_WITH(lease_revoke, .lease = LEASE)
CALL_WITH(lease_keepalive, .lease = LEASE)
CALL_WITH(lease_ttl, .lease = LEASE, .keys = true)
CALL_WITH(lease_list, .after = 0)
CALL_WITH(session_open, .header.hops = 0)

static int put_without_reply(kv_store *store)
{
    return kv_store_call_put(store, &(kv_put_args) {.put = {.key = BYTES("k")}}, NULL);
}

static int grant_lease(kv_store *store)
{
    int code = call_lease_grant(store);
    return code == KV_LEASE_EXISTS ? KV_OK : code;
}

static int revoke_lease(kv_store *store)
{
    int code = call_lease_revoke(store);
    return code == KV_LEASE_UNKNOWN ? KV_OK : code;
}

static int put_key_twice(kv_store *store) /* so that the revision before it is not 0, which means now */
{
    return put_key(store) || put_key(store);
}

#define READ(function, prepare) {#function, function, prepare, KV_OK, false}
#define CHANGE(function, prepare) {#function, function, prepare, KV_OK, true}

const struct operation OPERATIONS[] = {
    READ(get, put_key),
    READ(read_key, put_key),
    READ(list, put_keys),
    READ(watch, put_key_twice),
    READ(watch_from_now, NULL),
    READ(watch_until_signal, put_key),
    CHANGE(put, NULL),
    CHANGE(put_ttl, NULL),
    CHANGE(put_if, put_key),
    {"put_if_absent", put_if_absent, put_key, KV_CONFLICT, true},
    CHANGE(increment, NULL),
    CHANGE(delete_key, put_key),
    CHANGE(delete_if, put_key),
    CHANGE(register_first, NULL),
    CHANGE(renew, register_key),
    {"renew_lost", renew, lose_registration, KV_OK, true},
    CHANGE(unregister, register_key),
    {"lock_at_once", lock_at_once, break_lock, KV_OK, true},
    {"lock_in_vain", lock_in_vain, take_lock, KV_LOCK_TIMEOUT, true},
    READ(read_holder, take_lock),
    READ(call_status, NULL),
    READ(call_get, put_key),
    CHANGE(call_put, put_key),
    CHANGE(put_without_reply, NULL),
    CHANGE(call_delete, put_key),
    CHANGE(call_increment, NULL),
    READ(call_range, put_keys),
    CHANGE(call_txn, put_key),
    READ(call_watch, put_key),
    CHANGE(call_compact, put_key),
    CHANGE(call_lease_grant, revoke_lease),
    CHANGE(call_lease_revoke, grant_lease),
    READ(call_lease_keepalive, grant_lease),
    READ(call_lease_ttl, grant_lease),
    READ(call_lease_list, grant_lease),
    READ(call_session_open, NULL),
};
const size_t OPERATION_COUNT = sizeof OPERATIONS / sizeof *OPERATIONS;

int run_operation(const struct operation *operation, kv_store *store)
{
    int code = operation->run(store);
    CHECK(code >= KV_LOCK_LOST);
    CHECK((code == KV_OK) == (strlen(kv_store_error(store)) == 0));
    CHECK(!kv_store_may_have_happened(store) || (code != KV_OK && operation->is_write));
    check_bytes(kv_store_miss_reason(store), strlen(kv_store_miss_reason(store)));
    return code;
}
