/*
 * An application that reads one key many times, from the shared memory of a node on this host.
 *
 *     hot_key_reader host1:9001,host2:9001,host3:9001 colour
 *
 * The first reads are RPC calls, from which the node learns that the key is hot.
 */

#include <stdio.h>
#include <stdlib.h>

#include <kv_store.h>

enum { EXIT_NOT_FOUND = 1, EXIT_USAGE, EXIT_UNAVAILABLE, EXIT_DENIED }; /* as with kvctl */
enum { READS = 10000, MAX_AGE_MS = 1000 };

int main(int argc, char **argv)
{
    if (argc != 3) {
        fputs("usage: hot_key_reader SERVER[,SERVER...] KEY\n"
              "A server is HOST, HOST:PORT, or the path of a Unix socket.\n", stderr);
        return EXIT_USAGE;
    }
    kv_store *store = kv_store_open(argv[1], &(kv_store_options) {.max_age_ms = MAX_AGE_MS});
    const char *key = argv[2];
    char *value = NULL;
    int code = KV_OK, hits = 0;
    for (int i = 0; i < READS; i++) {
        free(value);
        code = kv_store_get(store, KV_STRING(key), &value, NULL);
        if (code != KV_OK && code != KV_NOT_FOUND) {
            fprintf(stderr, "%s\n", kv_store_error(store));
            kv_store_close(store);
            return code == KV_INVALID ? EXIT_USAGE : code == KV_DENIED ? EXIT_DENIED : EXIT_UNAVAILABLE;
        }
        hits += *kv_store_miss_reason(store) == '\0';
    }
    printf("%s: %s\n", key, value ? value : "no such key");
    printf("%d of %d reads came from shared memory\n", hits, READS);
    if (*kv_store_miss_reason(store) != '\0') /* for example, no node runs on this host */
        puts(kv_store_miss_reason(store));
    free(value);
    kv_store_close(store);
    return code == KV_OK ? 0 : EXIT_NOT_FOUND;
}
