/*
 * Reads hot keys from the shared memory of a node on this host, and calls a node after a miss.
 * Compile kv_cache.c with kv_connection.c and the kv_xdr.c from `rpcgen kv.x`, and link with -ltirpc.
 * It needs Linux on x86-64 or ARM64. See docs/store/c-clients.md.
 *
 *     kv_cache *cache = kv_cache_open("host1:9001,host2:9001,host3:9001", NULL);
 *     kv_cache_result result;
 *     if (kv_cache_get(cache, "config", 6, 1000, &result) == KV_OK)
 *         puts(result.value);
 *     kv_cache_close(cache);
 *
 * Only one thread may use a kv_cache at a time, so open one for each thread. A forked child can keep
 * using its parent's. What kv_store.h says about signals and output holds here too.
 */
#ifndef KV_CACHE_H
#define KV_CACHE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv.h"

#ifdef __cplusplus
extern "C" {
#endif

typedef struct kv_cache kv_cache;

/* Zero means the default. */
typedef struct {
    const char *name_space;
    uint64_t cluster_id; /* accept no other cluster; by default, the one that replies first */
    unsigned timeout_ms; /* for each get, 5,000 by default; a node has a fifth of it to reply */
} kv_cache_options;

/* The pointers are valid until the next get or close. */
typedef struct {
    const char *value; /* followed by a NUL; NULL unless the code is KV_OK */
    size_t size;
    uint64_t mod_revision;
    bool is_hit;             /* the answer came from shared memory */
    const char *miss_reason; /* why it did not, or "" */
    const char *error;       /* why the get failed, or "" */
} kv_cache_result;

/*
 * Return a cache, or NULL with errno set to EINVAL or ENOMEM. `servers` is a comma-separated list of
 * HOST, HOST:PORT, [IPV6]:PORT or /SOCKET, which should include this host's node. `options` may be
 * NULL. The nodes need not be running yet, because gets connect and reconnect as needed.
 */
kv_cache *kv_cache_open(const char *servers, const kv_cache_options *options);

/*
 * Read a key. The result reflects every write that was acknowledged at least `max_age_ms` before
 * this call. With 0, the read is linearizable, and always calls a node.
 *
 * Return KV_OK, KV_NOT_FOUND, KV_UNAVAILABLE if no node could answer within the timeout, or the code
 * of an error that a retry cannot fix, such as KV_DENIED.
 */
int kv_cache_get(kv_cache *cache, const char *key, size_t key_size, unsigned max_age_ms,
                 kv_cache_result *result);

/*
 * Make all later gets reflect the write with this `commit.revision`. Call it once, right after the
 * write. Otherwise your own writes can take up to `max_age_ms` to appear, like anyone else's.
 */
void kv_cache_require_revision(kv_cache *cache, uint64_t revision);

void kv_cache_close(kv_cache *cache);

#ifdef __cplusplus
}
#endif
#endif
