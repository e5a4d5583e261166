/* reader.py in C, with the same arguments and output. */

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include <kv_store.h>

static double monotonic(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec + now.tv_nsec / 1e9;
}

int main(int argc, char **argv)
{
    if (argc != 6) {
        fputs("usage: reader SERVERS KEY MAX_AGE_MS READS PAUSE_US\n", stderr);
        return 2;
    }
    kv_store_options options = {.timeout_ms = 15000, .max_age_ms = atoi(argv[3])};
    kv_store *store = kv_store_open(argv[1], &options);
    const char *key = argv[2];
    int reads = atoi(argv[4]), pause_us = atoi(argv[5]);
    for (char *value = NULL;;) {
        int hits = 0;
        double start = monotonic();
        for (int i = 0; i < reads; i++) {
            free(value);
            if (kv_store_get(store, KV_STRING(key), &value, NULL) != KV_OK) {
                fprintf(stderr, "reader: %s\n", kv_store_error(store));
                return 1;
            }
            hits += *kv_store_miss_reason(store) == '\0';
        }
        double end = monotonic();
        printf("%.9f %.9f %d %d\n", start, end, hits, atoi(value));
        fflush(stdout);
        usleep(pause_us);
    }
}
