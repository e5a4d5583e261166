/*
 * Locks and elections: a queue of keys, each under its own lease, as kv.x describes it. The times are those
 * of kvstore/client/calls/leases.py, and tests/kvstore/contract keeps the two together.
 *
 *     renewal sent -- next one -- retry -- lost -- time to stop --> end here --> end in the cluster
 */

#include <inttypes.h>
#include <stdio.h>

#include "items.h"
#include "leases.h"
#include "retry.h"
#include "store.h"

#define KEY_PREFIX "__lock/"
#define TIME_TO_STOP (5 * SECOND)
#define OUTAGE_PAUSE SECOND

enum { LEASE_DIGITS = 16, NAME_SIZE_MAX = KV_KEY_MAX - (sizeof KEY_PREFIX "~" - 1) - LEASE_DIGITS };
enum { CLOCK_DIFFERENCE_PERCENT = 8 };
enum { EARLY_EXPIRIES_MAX = 3 }; /* in a row; a failover explains one or two, but not more */

/* A candidate in the queue, or the holder. */
struct lock {
    kv_store_lock public; /* its revision is 0 until it has joined the queue */
    struct lease lease;
    uint64_t process;
    _Atomic int64_t held_until; /* 0 once it is known to be lost */
    bool has_waited;            /* behind another key, under this lease */
    char key[];
};

/* ------------------------------------------------------------------------------- times */

/* Return for how long a renewal holds the lock, even if this host's clock is slow. */
static int64_t hold_time(const struct lease *lease)
{
    return lease->ttl / 100 * (100 - CLOCK_DIFFERENCE_PERCENT) - MIN(TIME_TO_STOP, lease->ttl / 3);
}

/* Two renewals may fail before the lock is lost. */
static int64_t renewal_interval(const struct lease *lease)
{
    return hold_time(lease) / 3;
}

static int64_t renewal_time(const struct lease *lease)
{
    return lease->sent_at + renewal_interval(lease);
}

static int64_t remaining_time(const struct lock *lock)
{
    int64_t remaining = lock->held_until - now();
    return lock->process == process_identity() ? MAX(remaining, 0) : 0;
}

/* Return how long to try to revoke a lease that ends in order. Once it has expired, that gains little. */
static int64_t revoke_timeout(const struct lease *lease)
{
    return MAX(lease->sent_at + lease->ttl - now(), ABANDON_TIMEOUT);
}

/* Give the next call its own deadline. A candidate's writes are safe to repeat, whatever became of them. */
static void begin_step(struct client *client, int64_t timeout)
{
    client->deadline = now() + MIN(client->timeout, timeout);
    client->may_have_happened = client->has_tls_failed = false;
}

/* ------------------------------------------------------------------------------- names */

static int begin(kv_store *store, const void *name, size_t size, bool has_pointers)
{
    int code = store_begin(store, has_pointers && (name != NULL || size == 0));
    if (code == KV_OK && size > NAME_SIZE_MAX)
        return client_fail(&store->client, KV_TOO_LARGE, "the lock's name has %zu bytes; use at most %d",
                           size, NAME_SIZE_MAX);
    if (code == KV_OK && (size == 0 || memchr(name, '~', size) != NULL))
        return client_fail(&store->client, KV_INVALID, "lock or election \"%.*s\": a name must not be empty "
                           "or contain ~; choose another one", (int) MIN(size, 300),
                           size ? (const char *) name : "");
    return code;
}

/* Write what all keys in a lock's queue begin with, and return its size. */
static size_t write_prefix(char *prefix, const void *name, size_t name_size)
{
    char *end = mempcpy(stpcpy(prefix, KEY_PREFIX), name, name_size);
    *end++ = '~';
    return end - prefix;
}

static kv_range_args queue_range(const char *prefix, size_t size, u_int limit)
{
    return (kv_range_args) {.range = {.keys = {.kind = KV_PREFIX, .key = OPAQUE(prefix, size)},
                                      .limit = limit, .sort = KV_SORT_CREATE_REVISION}};
}

/* ------------------------------------------------------------------------------- waiting */

static int renew_if_due(struct client *client, struct lock *lock)
{
    begin_step(client, client->timeout);
    return now() < renewal_time(&lock->lease) ? KV_OK : lease_renew(client, &lock->lease);
}

/* Put the key. If an earlier attempt has done so, this one keeps its place. */
static int join_queue(struct client *client, struct lock *lock, const kv_put_args *arguments)
{
    void *reply;
    begin_step(client, client->timeout);
    int code = retry_call(client, KV_PUT, arguments, &reply);
    if (code == KV_OK) {
        const kv_put_ok *ok = &RESULT(put, reply)->ok;
        lock->public.revision = ok->previous ? ok->previous->create_revision : ok->commit.revision;
    }
    free(reply);
    return code;
}

/* Read our key, and the one just ahead if there is one. */
static int read_queue(struct client *client, const struct lock *lock, void **reply)
{
    size_t size = lock->public.key_size;
    kv_range_args arguments = queue_range(lock->key, size - LEASE_DIGITS, 2);
    arguments.range.want = KV_WANT_KEYS;
    arguments.range.descending = true;
    arguments.range.max_create_revision = lock->public.revision;
    begin_step(client, client->timeout);
    int code = retry_call(client, KV_RANGE, &arguments, reply);
    if (code != KV_OK)
        return code;
    const kv_range_ok *queue = &RESULT(range, *reply)->ok;
    const kv_item *own = queue->items.items_val;
    bool is_queued = queue->items.items_len > 0 && own->key.key_len == size &&
                     memcmp(own->key.key_val, lock->key, size) == 0;
    return is_queued ? KV_OK : KV_LEASE_UNKNOWN;
}

/* Keep the lease alive until the queue is worth another look, usually because one of the two keys is gone. */
static int watch_queue(struct client *client, struct lock *lock, const kv_range_ok *queue, int64_t wait_end)
{
    const kv_item *ahead = &queue->items.items_val[1];
    kv_key_range keys[] = {{.key = OPAQUE(ahead->key.key_val, ahead->key.key_len)},
                           {.key = OPAQUE(lock->key, lock->public.key_size)}};
    kv_watch_args arguments = {.ranges = {2, keys}, .position.revision = queue->revision + 1,
                               .flags = KV_WATCH_NO_PUTS};
    int code = KV_OK;
    for (bool is_quiet = true; is_quiet && now() < wait_end;) {
        if ((code = renew_if_due(client, lock)) != KV_OK)
            return code;
        int64_t wait = MIN(renewal_time(&lock->lease), wait_end) - now();
        arguments.wait_ms = MIN(MAX(wait, 0), 3600 * SECOND) / MILLISECOND + 1;
        void *reply;
        begin_step(client, renewal_interval(&lock->lease)); /* or a hung node could cost us the lease */
        code = retry_call(client, KV_WATCH, &arguments, &reply);
        const kv_watch_ok *ok = code == KV_OK ? &RESULT(watch, reply)->ok : NULL;
        if ((is_quiet = ok != NULL && ok->events.events_len == 0 && !client->interruption.has_request))
            arguments.position = ok->next;
        free(reply);
    }
    return code == KV_COMPACTED || code == KV_FUTURE_REVISION || code == KV_UNAVAILABLE ? KV_OK : code;
}

/* Return KV_OK at the front of the queue, or KV_CONFLICT if it is time to look again. */
static int check_queue(struct client *client, struct lock *lock, int64_t wait_end)
{
    bool is_last_check = now() >= wait_end;
    void *reply;
    int code = read_queue(client, lock, &reply);
    const kv_range_ok *queue = code == KV_OK ? &RESULT(range, reply)->ok : NULL;
    if (queue != NULL && queue->items.items_len > 1) {
        lock->has_waited = true;
        code = is_last_check ? KV_LOCK_TIMEOUT : watch_queue(client, lock, queue, wait_end);
        code = code == KV_OK ? KV_CONFLICT : code;
    }
    free(reply);
    return code;
}

/* Renew the lease until no renewal is due, so that a new holder has time for its first one. */
static int refresh_lease(struct client *client, struct lock *lock, int64_t wait_end)
{
    int64_t end = MIN(now() + client->timeout, wait_end);
    int code;
    while ((code = renew_if_due(client, lock)) == KV_OK && now() >= renewal_time(&lock->lease))
        if (now() >= end)
            return TOO_SLOW;
    return code;
}

/* Return whether an error clears up once the nodes recover. */
static bool is_outage(const struct client *client, int code)
{
    return code == KV_UNAVAILABLE || code == KV_FAILED || code == KV_NO_SPACE || code == KV_BAD_REPLY ||
           code == KV_SESSION_UNKNOWN || client->has_tls_failed;
}

/* Join the queue and reach its front, through any outage. KV_LEASE_UNKNOWN means that the place is lost. */
static int wait_in_queue(struct client *client, struct lock *lock, const kv_put_args *put, int64_t wait_end)
{
    for (;;) {
        int code = renew_if_due(client, lock);
        if (code == KV_OK && lock->public.revision == 0)
            code = join_queue(client, lock, put);
        if (code == KV_OK && (code = check_queue(client, lock, wait_end)) == KV_OK)
            code = refresh_lease(client, lock, wait_end);
        bool must_retry = is_outage(client, code) && now() < wait_end;
        int64_t pause_end = now() + MIN(OUTAGE_PAUSE, renewal_interval(&lock->lease));
        if (must_retry)
            wait_in_call(&client->interruption, -1, 0, MIN(pause_end, wait_end), false);
        if (client->interruption.has_request)
            return INTERRUPTED;
        if (code != KV_CONFLICT && !must_retry)
            return code;
    }
}

/* Wait under a new lease, and revoke that unless it holds the lock. */
static int campaign(struct client *client, struct lock *lock, kv_put_args *put, uint64_t ttl_ms,
                    int64_t wait_end)
{
    lock->public.revision = 0;
    lock->has_waited = false;
    if (interruption_take(&client->interruption))
        return INTERRUPTED;
    client->interruption.is_acquiring = true;
    begin_step(client, client->timeout);
    int code = lease_grant(client, ORDINARY_LEASE, ttl_ms, &lock->lease);
    bool has_lease = code == KV_OK;
    if (has_lease) {
        put->put.lease = lock->lease.id;
        sprintf(lock->key + lock->public.key_size - LEASE_DIGITS, "%016" PRIx64, lock->lease.id);
        code = wait_in_queue(client, lock, put, wait_end);
    }
    client->interruption.is_acquiring = client->may_have_happened = false;
    if (has_lease && code != KV_OK)
        lease_abandon(client, lock->lease.id,
                      code == KV_LOCK_TIMEOUT ? revoke_timeout(&lock->lease) : ABANDON_TIMEOUT);
    return client->interruption.has_request ? INTERRUPTED : code;
}

static int acquire(struct client *client, struct lock *lock, kv_put_args *put, uint64_t ttl_ms,
                   uint64_t wait_ms)
{
    int64_t wait_end = now() + from_ms(wait_ms);
    interruption_prepare(&client->interruption);
    client->interruption.has_request = client->interruption.has_signal = false;
    int code, early_expiries = 0;
    do {
        code = campaign(client, lock, put, ttl_ms, wait_end);
        early_expiries = lock->has_waited ? 0 : early_expiries + 1;
    } while (code == KV_LEASE_UNKNOWN && now() < wait_end && early_expiries < EARLY_EXPIRIES_MAX);
    if (code == KV_LEASE_UNKNOWN)
        code = lock->has_waited ? KV_LOCK_TIMEOUT : TOO_SLOW;
    if (code == INTERRUPTED)
        return client_fail(client, KV_LOCK_TIMEOUT, "kv_store_interrupt has ended the wait for the lock");
    if (code == KV_LOCK_TIMEOUT)
        return client_fail(client, code, "the lock was not free within %" PRIu64 " ms; another client "
                           "holds it", wait_ms);
    if (code == TOO_SLOW)
        return client_fail(client, KV_UNAVAILABLE, "calls take too long to keep the lock; use a longer "
                           "ttl_ms than %" PRIu64, ttl_ms);
    return code;
}

int kv_store_lock_acquire(kv_store *store, const void *name, size_t name_size, const void *value,
                          size_t value_size, uint64_t ttl_ms, uint64_t wait_ms, kv_store_lock **result)
{
    if (result != NULL)
        *result = NULL;
    int code = begin(store, name, name_size, result != NULL && (value != NULL || value_size == 0));
    if (code != KV_OK || (code = check_value_size(&store->client, value_size)) != KV_OK)
        return code;
    struct client *client = &store->client;
    if (ttl_ms == 0)
        return client_fail(client, KV_INVALID, "ttl_ms is 0; pass a time, such as 10000");
    struct lock *lock = calloc(1, sizeof *lock + sizeof KEY_PREFIX "~" + name_size + LEASE_DIGITS);
    if (lock == NULL)
        return fail_without_memory(client);
    size_t key_size = write_prefix(lock->key, name, name_size) + LEASE_DIGITS;
    lock->public = (kv_store_lock) {.key = lock->key, .key_size = key_size};
    lock->process = process_identity();
    kv_put_args put = {.put = {OPAQUE(lock->key, key_size), OPAQUE(value, value_size), 0, KV_PREVIOUS}};
    if ((code = acquire(client, lock, &put, ttl_ms, wait_ms)) != KV_OK) {
        free(lock);
        return code;
    }
    lock->held_until = lock->lease.sent_at + hold_time(&lock->lease);
    *result = &lock->public;
    return KV_OK;
}

/* ------------------------------------------------------------------------------- holding */

uint64_t kv_store_lock_remaining_ms(const kv_store_lock *lock)
{
    return lock ? remaining_time((const struct lock *) lock) / MILLISECOND : 0;
}

static int fail_as_lost(struct client *client, struct lock *lock, const char *cause)
{
    lock->held_until = 0;
    client->may_have_happened = false;
    return client_fail(client, KV_LOCK_LOST, "the lock is lost, because %s; stop the work that depends on "
                       "it, then acquire it again", cause);
}

/* Through etcd, the key can be deleted without its lease. */
static int check_key(struct client *client, const struct lock *lock)
{
    void *reply;
    int code = retry_call(client, KV_GET, &(kv_get_args) {.key = OPAQUE(lock->key, lock->public.key_size)},
                          &reply);
    if (code == KV_OK && RESULT(get, reply)->item.create_revision != lock->public.revision)
        code = KV_NOT_FOUND;
    free(reply);
    return code;
}

int kv_store_lock_renew(kv_store *store, kv_store_lock *public)
{
    int code = store_begin(store, public != NULL);
    if (code != KV_OK)
        return code;
    struct client *client = &store->client;
    struct lock *lock = (struct lock *) public;
    if (lock->process != process_identity())
        return client_fail(client, KV_LOCK_LOST, "the lock belongs to the parent process; acquire it after "
                           "the fork");
    if (lock->held_until == 0)
        return fail_as_lost(client, lock, "an earlier renewal has failed");
    int64_t remaining = remaining_time(lock);
    if (remaining == 0)
        return fail_as_lost(client, lock, "the renewal came too late for its TTL");
    begin_step(client, remaining);
    if ((code = lease_renew(client, &lock->lease)) == KV_OK)
        code = check_key(client, lock);
    if (code == KV_LEASE_UNKNOWN || code == KV_NOT_FOUND)
        return fail_as_lost(client, lock, "it was revoked or has expired");
    lock->held_until = lock->lease.sent_at + hold_time(&lock->lease);
    return remaining_time(lock) > 0 ? code : fail_as_lost(client, lock, "no node has renewed it in time");
}

static int release(struct client *client, struct lock *lock)
{
    bool is_lost = remaining_time(lock) == 0; /* the lease may still exist, and delay the next holder */
    begin_step(client, revoke_timeout(&lock->lease));
    int code = lease_revoke(client, lock->lease.id);
    if (is_lost || (code == KV_LEASE_UNKNOWN && !client->may_have_happened))
        return fail_as_lost(client, lock, "it was revoked or not renewed in time");
    if (code != KV_LEASE_UNKNOWN)
        return code;
    client->may_have_happened = false; /* an earlier attempt has revoked it */
    return client_succeed(client);
}

int kv_store_lock_release(kv_store *store, kv_store_lock *public)
{
    struct lock *lock = (struct lock *) public;
    int code = store_begin(store, true);
    if (code == KV_OK && lock != NULL && lock->process == process_identity())
        code = release(&store->client, lock);
    free(lock);
    return code;
}

int kv_store_lock_holder(kv_store *store, const void *name, size_t name_size, kv_store_item **holder)
{
    struct item_list list = {0};
    void *reply = NULL;
    int code = begin(store, name, name_size, holder != NULL);
    if (code == KV_OK) {
        char prefix[KV_KEY_MAX];
        kv_range_args arguments = queue_range(prefix, write_prefix(prefix, name, name_size), 1);
        code = retry_call(&store->client, KV_RANGE, &arguments, &reply);
    }
    if (code == KV_OK) {
        const kv_range_ok *queue = &RESULT(range, reply)->ok;
        code = queue->items.items_len > 0
             ? append_item(&store->client, &list, queue->items.items_val, false)
             : client_fail(&store->client, KV_NOT_FOUND, "nobody holds the lock");
    }
    free(reply);
    if (holder != NULL)
        *holder = finish_items(&list, code, UINT64_MAX);
    return code;
}
