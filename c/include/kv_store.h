/*
 * The C client of sunrpc-kv, a replicated key-value store. It works from C99 and C++:
 *
 *     cc app.c $(pkg-config --cflags --libs sunrpc-kv)
 *
 * Keys and values are bytes, which may include NUL. A key has 1 to 8,192 bytes, and a value up to
 * 1.5 MiB. Each write gets a revision, which is higher than that of all earlier writes.
 *
 * Memory. The library keeps no pointer that you pass to it. A result that it stores through a `**`
 * argument is one block, even if it is a list, so you release it with one free(). After an error it is
 * NULL. A `const char *` that a function returns belongs to the store, and changes with the next call.
 *
 * Errors. A call tries one node after the other until its timeout, and applies a write at most once.
 * It returns one of the codes below, and kv_store_error says what to do. The store stays usable after
 * every error. Before you repeat a failed write, ask kv_store_may_have_happened.
 *
 * Threads. The library starts no thread. Only one thread may use a store at a time, so open one for each
 * thread. The exception is kv_store_interrupt.
 *
 * Fork. Parent and child can both keep using a store, even if the child closes its inherited descriptors,
 * unless another thread was in a call on that store. With TLS, fork before you start threads, or while no
 * other thread is in OpenSSL or in a call on any store: the child could wait for ever for OpenSSL's locks.
 *
 * Signals. The library changes neither handlers nor the mask, and never raises SIGPIPE, prints or exits.
 * Your handlers run during a call, which then continues; only a watch returns early. A handler may call
 * kv_store_interrupt and kv_store_strerror, but no other function.
 */
#ifndef KV_STORE_H
#define KV_STORE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#ifdef __cplusplus
extern "C" {
#endif

#define KV_STORE_VERSION 200 /* of this header: major * 10000 + minor * 100 + patch */
int kv_store_version(void);  /* of the library that is loaded */

/* The codes. Positive ones are those of kv.x, which lists a few rare ones, too. */
#define KV_OK 0
#define KV_NOT_FOUND 1     /* the key does not exist */
#define KV_INVALID 2       /* an argument is wrong, such as an empty key or a NULL pointer */
#define KV_TOO_LARGE 3     /* a key or a value exceeds its limit */
#define KV_COMPACTED 4     /* a watch or a list needs changes that are gone; list the keys again */
#define KV_UNSUPPORTED 6   /* a node is too old for the call; upgrade the cluster */
#define KV_WRONG_CLUSTER 8 /* every node now belongs to another cluster; a new store would use that */
#define KV_DENIED 9        /* the policy forbids it, the password is wrong, or TLS fails with every node */
#define KV_NO_SPACE 19     /* the cluster is full; deletes still work */
#define KV_UNAVAILABLE 21  /* no node could serve the call in time; try again later */
#define KV_FAILED 22       /* every node has failed, and needs an operator */
#define KV_CONFLICT (-1)   /* somebody else has written the key, so nothing was written */
#define KV_NO_MEMORY (-2)  /* malloc has failed in this process */
#define KV_BAD_REPLY (-3)  /* the server is not a node of the store, or its reply is malformed */
#define KV_LOCK_TIMEOUT (-4) /* the lock was not free in time, or kv_store_interrupt has ended the wait */
#define KV_LOCK_LOST (-5)    /* somebody else may hold the lock now, or in a few seconds; stop your work */

/* Return a code's name and meaning, such as "KV_NOT_FOUND: the key does not exist". It is a constant. */
const char *kv_store_strerror(int code);

/* Pass a string as the two arguments of a key or a value. This evaluates `text` twice. */
#define KV_STRING(text) (text), strlen(text)

/* ------------------------------------------------------------------------------- the store */

typedef struct kv_store kv_store;

/* Zero or NULL selects the default, so start from {0}, or {} in C++. KVCTL_... are kvctl's variables. */
typedef struct {
    uint64_t timeout_ms;    /* KVCTL_TIMEOUT: for a call with all its retries; 5,000 by default. A slow
                               name server can add its own delay. */
    uint64_t max_age_ms;    /* allow reads this old, and so from shared memory; see kv_store_read */
    uint64_t cluster_id;    /* accept no other cluster; by default, the first one that has a leader */
    const char *name_space; /* KVCTL_NAMESPACE: the name of a separate set of keys */
    const char *user;       /* KVCTL_USER: an account; needs TLS unless the node is local or it is +default */
    const char *password;   /* KVCTL_PASSWORD */
    bool use_tls;           /* KVCTL_TLS: encrypt TCP connections, or fail; the options below imply it */
    const char *tls_ca;     /* KVCTL_TLS_CA: a PEM file of authorities; by default, the system's */
    const char *tls_cert;   /* KVCTL_TLS_CERT: a PEM file with your certificate, if nodes ask for one */
    const char *tls_key;    /* KVCTL_TLS_KEY: its key, unless that is in the same file */
    const char *tls_server_name; /* KVCTL_TLS_SERVER_NAME: to expect instead of each node's host */
} kv_store_options;

/* Call kv_store_open instead. The size lets later releases append options. */
kv_store *kv_store_open_sized(const char *servers, const kv_store_options *options, size_t options_size);

/*
 * Return a store. It connects on first use, so the nodes need not be running yet. `options` may be NULL.
 *
 * `servers` is a comma-separated list of up to 64 addresses: HOST:PORT, [IPV6]:PORT, /SOCKET, or a HOST
 * whose rpcbind knows the port. If it is NULL, it is KVCTL_SERVER, or else localhost:9001, and unset
 * options come from their variables.
 *
 * Calls also learn the other members, and fall back on them. But local addresses (localhost, loopback and
 * sockets) never lead to another host, so to outlive the node on your own host, list the others too.
 *
 * On failure, return NULL and set errno to EINVAL or ENOMEM; kv_store_error(NULL) then says why. All
 * functions accept that NULL, and return KV_INVALID with the same text.
 */
static inline kv_store *kv_store_open(const char *servers, const kv_store_options *options)
{
    return kv_store_open_sized(servers, options, sizeof *options);
}

/* Close the connection and free the store. Keys with a TTL, and locks, stay until they expire. */
void kv_store_close(kv_store *store);

/* Return why the last call failed, or "" if it returned KV_OK. The text is for people; don't parse it. */
const char *kv_store_error(const kv_store *store);

/* Return whether the last call was a write that failed, but may have been applied or may still be. */
bool kv_store_may_have_happened(const kv_store *store);

/* ------------------------------------------------------------------------------- reads */

/* A key with its value. Only the library creates items, so later releases can append fields. */
typedef struct kv_store_item {
    struct kv_store_item *next; /* in the same block; NULL after the last */
    const char *key, *value;    /* each followed by a NUL; in a watch, a NULL value means a delete */
    size_t key_size, value_size;
    uint64_t revision;        /* of the key's last write */
    uint64_t create_revision; /* of the write that created the key; 0 for a delete. Since 0.2.0. */
} kv_store_item;

/*
 * Read a key with its revision, or return KV_NOT_FOUND. The result reflects every write that was
 * acknowledged before the call.
 *
 * With the option `max_age_ms`, it may miss writes younger than that, but none that this store has made,
 * listed or watched. Hot keys then come from a node's shared-memory segment, if that node is on this host
 * and among `servers`, you run as its user or in its --cache-group, and `user` is not set.
 */
int kv_store_read(kv_store *store, const void *key, size_t key_size, kv_store_item **item);

/* Read only the value. It is followed by a NUL, which `*value_size` (may be NULL) doesn't count. */
int kv_store_get(kv_store *store, const void *key, size_t key_size, char **value, size_t *value_size);

/* Return why the last get or read did not come from shared memory, or "" if it did. */
const char *kv_store_miss_reason(const kv_store *store);

/* With `max_age_ms`, make all later gets and reads reflect this write, which another store has made. */
void kv_store_require_revision(kv_store *store, uint64_t revision);

/*
 * Read all keys with a prefix, which may be empty, in byte order. If there are none, the code is KV_OK
 * and `*items` is NULL. The list is always current, and all of it is from one revision, which you get in
 * `*revision` (may be NULL; 0 after an error). The timeout applies to each page of up to 10,000 keys.
 */
int kv_store_list(kv_store *store, const void *prefix, size_t prefix_size, kv_store_item **items,
                  uint64_t *revision);

#define KV_STORE_PREFIX 1u /* for `flags`: watch all keys that begin with `key`; with 0, only that key */

/*
 * Wait up to `wait_ms` for changes after `*revision`, return them oldest first, and advance `*revision`
 * past them. Begin with the revision of a list, or with 0 for now. `*revision` stays valid after errors,
 * so if you keep calling, you get every change once, and never only a part of a transaction.
 *
 * If nothing changes in time, the code is KV_OK and `*changes` is NULL. After KV_COMPACTED, you have
 * missed changes: list the keys again. It also follows a restore from a backup, unless that reuses
 * revisions, as etcd's does by default. In an outage, the call returns KV_UNAVAILABLE within 10 seconds
 * plus the store's timeout.
 *
 * If a signal handler runs in this thread, the call returns early, as if its time were up. The node goes
 * on with the watch, and your next call with the same key and revision takes it up again, so a timer
 * repeats no work. While the call is still looking for a node, it first tries each one, or ends with
 * KV_UNAVAILABLE. To stop a watch promptly, use kv_store_interrupt.
 */
int kv_store_watch(kv_store *store, const void *key, size_t key_size, unsigned flags, uint64_t *revision,
                   uint64_t wait_ms, kv_store_item **changes);

/*
 * End the store's current watch at once, or else its next one. That returns KV_OK and no changes, but
 * loses none, because `*revision` stays valid (and may still be 0). kv_store_lock_acquire counts as a
 * watch here, and returns KV_LOCK_TIMEOUT. Other calls are not affected, and a name lookup finishes first.
 * Several requests may end just one watch. A request also abandons a login or a reply that is under way,
 * so for a regular tick, use `wait_ms` instead.
 *
 * This is safe in any thread and in a signal handler, as long as nobody closes the store meanwhile. After
 * a fork, it affects only the calling process. For this purpose, a store that watches has an eventfd.
 */
void kv_store_interrupt(kv_store *store);

/* ------------------------------------------------------------------------------- writes */

/* Set a key, and remove its TTL. `*revision` (may be NULL) is the write's, or 0 after an error. */
int kv_store_put(kv_store *store, const void *key, size_t key_size, const void *value, size_t value_size,
                 uint64_t *revision);

/*
 * Set a key that expires after `ttl_ms` or somewhat later, or never with 0. A TTL needs `lease` rights. It
 * starts before the value is sent, so if sending takes longer than that, the code is KV_UNAVAILABLE.
 */
int kv_store_put_ttl(kv_store *store, const void *key, size_t key_size, const void *value,
                     size_t value_size, uint64_t ttl_ms, uint64_t *revision);

/*
 * Compare and swap: do as kv_store_put_ttl if the key's revision is `if_revision`, or else return
 * KV_CONFLICT. With an `if_revision` of 0, the key must not exist.
 */
int kv_store_put_if(kv_store *store, const void *key, size_t key_size, uint64_t if_revision,
                    const void *value, size_t value_size, uint64_t ttl_ms, uint64_t *revision);

/*
 * Add `by` to the signed 64-bit decimal number in a key, atomically. A missing key counts as 0, and a key
 * keeps its TTL. `*value` (may be NULL) is the sum, or 0 after an error. If the key has any other value, or
 * the sum overflows, the code is KV_INVALID and nothing changes. You need the rights `read` and `write`.
 */
int kv_store_increment(kv_store *store, const void *key, size_t key_size, int64_t by, int64_t *value);

/* Delete a key, or return KV_NOT_FOUND if it does not exist. */
int kv_store_delete(kv_store *store, const void *key, size_t key_size);

/* Delete a key if its revision is `if_revision`, or else return KV_CONFLICT. A missing key's is 0. */
int kv_store_delete_if(kv_store *store, const void *key, size_t key_size, uint64_t if_revision);

/*
 * Keep a key alive for `ttl_ms` more. Begin with `*lease` set to 0, and repeat the call after each third
 * of that time, with the same key, TTL and `lease`. Go on after errors too, and after KV_UNAVAILABLE within
 * a fraction of a second, because the key may be about to expire.
 *
 * The first call puts the key, even if it exists. Later ones renew it without waking watchers, and put
 * it again if `value` has changed, or if it has expired or was deleted, which also changes `*lease`.
 * While the key holds somebody else's put, they return KV_CONFLICT. A renewal gives up after two thirds of
 * `ttl_ms`, or the store's timeout. A policy must give you the rights `read`, `write` and `lease`.
 */
int kv_store_register(kv_store *store, const void *key, size_t key_size, const void *value,
                      size_t value_size, uint64_t ttl_ms, uint64_t *lease);

/* Delete the key of a registration, unless somebody else has put it since, as your successor may have. */
int kv_store_unregister(kv_store *store, uint64_t lease);

/* ------------------------------------------------------------------------------- locks and elections */

/* A lock that you have acquired. Only the library creates these, so later releases can append fields. */
typedef struct {
    uint64_t revision; /* the fencing token, which grows with every holder */
    const char *key;   /* followed by a NUL; its create revision is `revision` until the lock is gone */
    size_t key_size;
} kv_store_lock;

/*
 * Wait for the lock `name`, which must not be empty or contain ~. An election is a lock whose `value` names
 * the leader. Clients get the lock in the order of their requests, including Python's and kvctl. If you
 * crash, the next one gets it after `ttl_ms`. A policy must give you `read`, `write` and `lease` on `name`.
 *
 * After `wait_ms`, which may be 0, or UINT64_MAX for no limit, the code is KV_LOCK_TIMEOUT. The store's
 * timeout applies to each step. Once in the queue, the call waits through outages, and rejoins at the back
 * if it was cut off for `ttl_ms`. After any error, you have left the queue, or will when `ttl_ms` has
 * passed if no node answered. The lock isn't reentrant, and your other locks aren't renewed meanwhile.
 */
int kv_store_lock_acquire(kv_store *store, const void *name, size_t name_size, const void *value,
                          size_t value_size, uint64_t ttl_ms, uint64_t wait_ms, kv_store_lock **lock);

/*
 * Return for how long you may work before the lock is lost, unless you renew it. It is 0 for a lock that is
 * lost or NULL, and in a forked child. This calls no node, and is safe while another thread renews the lock.
 *
 * After that time, you have another 5 seconds to stop, or a third of the TTL if that is less, before anybody
 * else gets the lock. But if an operator breaks it, only the next renewal tells you. For that case, and for
 * a process that is paused, let the resource that you protect check the fencing token.
 */
uint64_t kv_store_lock_remaining_ms(const kv_store_lock *lock);

/*
 * Renew a lock, or return KV_LOCK_LOST, which is final. Call this when a third of the remaining time has
 * passed, which leaves the rest for a failover. It gives up when that time or the store's timeout is over.
 * After any other error, you still hold the lock for the remaining time, and can try again.
 */
int kv_store_lock_renew(kv_store *store, kv_store_lock *lock);

/*
 * Release a lock and free it, whatever the code is. Do so even if it is lost, or NULL. KV_LOCK_LOST means
 * that you had lost it before, and after other errors it expires. In a forked child, this only frees it.
 */
int kv_store_lock_release(kv_store *store, kv_store_lock *lock);

/* Read the holder's item, whose `create_revision` is its fencing token, or return KV_NOT_FOUND. */
int kv_store_lock_holder(kv_store *store, const void *name, size_t name_size, kv_store_item **holder);

/* For transactions, shared leases, ranges and old revisions, see kv_store_call.h. */

#ifdef __cplusplus
}
#endif
#endif
