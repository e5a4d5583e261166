/*
 * A client of the store that fails over to other nodes, and applies each write at most once.
 *
 * To build myprog.c in this directory, run `make myprog`. Elsewhere, copy kv_store.[ch],
 * kv_connection.[ch] and kv.x, and run:
 *
 *     rpcgen kv.x && gcc -I/usr/include/tirpc myprog.c kv_store.c kv_connection.c kv_xdr.c -ltirpc
 *
 * Keys and values are bytes, which may include NUL. A key has 1 to KV_KEY_MAX bytes, and a value up to
 * KV_VALUE_MAX. No function keeps a pointer that you pass to it.
 *
 * Return codes. Put, get, delete and call return a code from kv.x:
 *
 *     KV_OK           success
 *     KV_NOT_FOUND    the key does not exist
 *     KV_UNAVAILABLE  no node could serve the call in time
 *     any other       an error that another node would report too, such as KV_DENIED, KV_NO_SPACE or
 *                     KV_TOO_LARGE; or KV_FAILED if there is no memory for a value
 *
 * After any of them you can keep using the store. A write that has failed may still have been applied,
 * so ask kv_store_may_have_happened before you retry it.
 *
 * Threads and fork. Only one thread may use a kv_store at a time, so open one for each thread. After
 * a fork, parent and child can both keep using a store, unless another thread was in a call on that
 * same store. The child gets its own connection and session, even if it closes inherited descriptors.
 *
 * Signals and output. The library changes neither signal handlers nor the signal mask, and never
 * raises SIGPIPE. Your handlers run during a call, which then continues. The library never exits or
 * prints, although libtirpc's codecs write "out of memory" to stderr if malloc fails.
 */
#ifndef KV_STORE_H
#define KV_STORE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv.h"

#ifdef __cplusplus
extern "C" {
#endif

typedef struct kv_store kv_store;

/*
 * Return a store, or NULL with errno set to ENOMEM, or to EINVAL if `servers` is NULL or invalid.
 *
 * `servers` is a comma-separated list of up to KV_NODES_MAX addresses: HOST:PORT, [IPV6]:PORT,
 * /SOCKET, or a HOST whose rpcbind knows the port. List every node, or a name with all their addresses,
 * because the store calls no others. They need not be running yet, since calls connect as needed. The
 * store stays with the cluster that serves its first call.
 *
 * A call tries one node after the other, and leaves a node that has been silent for 3 seconds. It
 * stops retrying after `retry_seconds`, so 0 means one attempt. The last attempt, and DNS lookups, can
 * take it a few seconds past that time.
 */
kv_store *kv_store_open(const char *servers, unsigned retry_seconds);

/* Close the connection and free the store, which may be NULL. */
void kv_store_close(kv_store *store);

/* Set a key. Unless `revision` is NULL, it receives the write's revision, or 0 after an error. */
int kv_store_put(kv_store *store, const void *key, size_t key_size, const void *value, size_t size,
                 uint64_t *revision);

/*
 * Read a key. The result reflects every write that was acknowledged before this call.
 *
 * After KV_OK, you must free() `*value`. It is followed by a NUL that `*size` doesn't count, so you
 * can use text as a string. After any other code, `*value` is NULL and `*size` is 0. `size` may be NULL.
 */
int kv_store_get(kv_store *store, const void *key, size_t key_size, char **value, size_t *size);

/*
 * Delete a key, or return KV_NOT_FOUND if it does not exist. This also works while etcd is full, but
 * the delete then cannot be retried, so a lost reply is an error.
 */
int kv_store_delete(kv_store *store, const void *key, size_t key_size);

/*
 * Return why the last call failed, or "" if it returned KV_OK. The text belongs to the store, and
 * changes with the next call. It is meant for people, so don't parse it.
 */
const char *kv_store_error(const kv_store *store);

/* Return whether the last call was a write that failed, but may have been applied or may still be. */
bool kv_store_may_have_happened(const kv_store *store);

/*
 * Call any procedure of kv.x, with the same retries and return codes. `name` is the procedure's name
 * in lower case:
 *
 *     kv_lease_grant_args arguments = {.ttl_ms = 10000};
 *     kv_lease_grant_reply reply;
 *     if (KV_STORE_CALL(store, KV_LEASE_GRANT, kv_lease_grant, &arguments, &reply) == KV_OK)
 *         lease = reply.result.kv_lease_grant_result_u.ok.lease;
 *     KV_STORE_FREE(kv_lease_grant, &reply);
 *
 * Zero the arguments that you don't set. The store takes care of the header's session and sequence
 * numbers, and leaves your arguments as it found them. Set `header.deadline_ms` to give a node more
 * than 2 seconds for each attempt. A watch gets its `wait_ms` on top of that and of `retry_seconds`.
 *
 * The call overwrites `*reply`, which you must free after KV_OK. After an error, freeing is optional:
 * `result.code` is the returned code, all pointers are NULL, and numbers such as `error.reason` and
 * `header.compacted_revision` are those of the last attempt's reply, or 0 if it had none.
 *
 * The etcd engine executes a retried lease grant or revocation again, as kv.x explains.
 */
#define KV_STORE_CALL(store, procedure, name, arguments, reply)                       \
    kv_store_call(store, procedure, KV_STORE_CODEC(name##_args, arguments),           \
                  KV_STORE_CODEC(name##_reply, reply), sizeof(name##_reply))

#define KV_STORE_FREE(name, reply) kv_store_free(KV_STORE_CODEC(name##_reply, reply))

/* The rest serves these two macros. The conditional makes the compiler check the pointer's type. */
#define KV_STORE_CODEC(type, pointer) \
    (xdrproc_t) (void (*)(void)) xdr_##type, (1 ? (pointer) : (type *) 0)

int kv_store_call(kv_store *store, unsigned procedure, xdrproc_t encode, void *arguments,
                  xdrproc_t decode, void *reply, size_t reply_size);
void kv_store_free(xdrproc_t decode, void *reply);

#ifdef __cplusplus
}
#endif
#endif
