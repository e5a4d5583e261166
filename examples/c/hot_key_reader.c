/*
 * An application that reads one key many times, from the shared memory of a node on this host.
 *
 *     hot_key_reader host1:9001,host2:9001,host3:9001 colour
 *
 * The first reads are RPC calls, from which the node learns that the key is hot.
 */

#include <stdio.h>
#include <string.h>

#include "kv_cache.h"

enum { EXIT_NOT_FOUND = 1, EXIT_USAGE, EXIT_UNAVAILABLE, EXIT_DENIED }; /* as with kvctl */
enum { READS = 10000, MAX_AGE_MS = 1000 };

int main(int argc, char **argv)
{
    kv_cache *cache = argc == 3 ? kv_cache_open(argv[1], NULL) : NULL;
    if (cache == NULL) {
        fputs("usage: hot_key_reader SERVER[,SERVER...] KEY\n"
              "A server is HOST, HOST:PORT, or the path of a Unix socket.\n", stderr);
        return EXIT_USAGE;
    }

    const char *key = argv[2];
    kv_cache_result result;
    int hits = 0;
    for (int i = 0; i < READS; i++) {
        int code = kv_cache_get(cache, key, strlen(key), MAX_AGE_MS, &result);
        if (code != KV_OK && code != KV_NOT_FOUND) {
            fprintf(stderr, "%s\n", result.error);
            kv_cache_close(cache);
            return code == KV_UNAVAILABLE ? EXIT_UNAVAILABLE : EXIT_DENIED;
        }
        hits += result.is_hit;
    }
    printf("%s: %s\n", key, result.value ? result.value : "no such key");
    printf("%d of %d reads came from shared memory\n", hits, READS);
    if (!result.is_hit) /* for example, no node runs on this host */
        puts(result.miss_reason);
    int exit_code = result.value ? 0 : EXIT_NOT_FOUND;
    kv_cache_close(cache);
    return exit_code;
}
