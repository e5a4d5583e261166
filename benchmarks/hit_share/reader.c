/* reader.py in C, with the same arguments and output. */

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "kv_cache.h"

static double monotonic(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec + now.tv_nsec / 1e9;
}

int main(int argc, char **argv)
{
    kv_cache_options options = {.timeout_ms = 15000};
    kv_cache *cache = argc == 6 ? kv_cache_open(argv[1], &options) : NULL;
    if (cache == NULL) {
        fputs("usage: reader SERVERS KEY MAX_AGE_MS READS PAUSE_US\n", stderr);
        return 2;
    }
    const char *key = argv[2];
    int max_age_ms = atoi(argv[3]), reads = atoi(argv[4]), pause_us = atoi(argv[5]);
    for (;;) {
        kv_cache_result result;
        int hits = 0;
        double start = monotonic();
        for (int i = 0; i < reads; i++) {
            int code = kv_cache_get(cache, key, strlen(key), max_age_ms, &result);
            if (code != KV_OK) {
                fprintf(stderr, "reader: code %d: %s\n", code, result.error);
                return 1;
            }
            hits += result.is_hit;
        }
        double end = monotonic();
        printf("%.9f %.9f %d %d\n", start, end, hits, atoi(result.value));
        fflush(stdout);
        usleep(pause_us);
    }
}
