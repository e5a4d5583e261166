/* reader SERVER READS MAX_AGE_MS KEY...: reads the keys in turn, with examples/c/kv_cache.c.
   Prints the nanoseconds for each read, and how many reads went to the node. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "kv_cache.h"

/* Return the number of misses. */
static long read_keys(kv_cache *cache, long reads, unsigned max_age_ms, char **keys)
{
    long misses = 0;
    for (char **key = keys; reads-- > 0; key = key[1] ? key + 1 : keys) {
        kv_cache_result result;
        size_t size = strlen(*key);
        if (kv_cache_get(cache, *key, size, max_age_ms, &result) != KV_OK ||
            strncmp(result.value, *key, size) != 0) {
            fprintf(stderr, "%s: %s\n", *key, *result.error ? result.error : "wrong value");
            exit(1);
        }
        misses += !result.is_hit;
    }
    return misses;
}

int main(int argc, char **argv)
{
    kv_cache *cache = argc > 4 ? kv_cache_open(argv[1], NULL) : NULL;
    if (cache == NULL)
        return 2;
    long reads = atol(argv[2]), max_age_ms = atol(argv[3]);
    for (time_t deadline = time(NULL) + 20; read_keys(cache, argc - 4, 1000, argv + 4) > 0;) {
        if (time(NULL) > deadline) {
            fputs("not all keys are in shared memory\n", stderr);
            return 1;
        }
    }
    struct timespec start, end;
    clock_gettime(CLOCK_MONOTONIC, &start);
    long misses = read_keys(cache, reads, max_age_ms, argv + 4);
    clock_gettime(CLOCK_MONOTONIC, &end);
    printf("%f %ld\n", ((end.tv_sec - start.tv_sec) * 1e9 + end.tv_nsec - start.tv_nsec) / reads, misses);
    kv_cache_close(cache);
    return 0;
}
