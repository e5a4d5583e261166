/*
 * load SERVER put|get|hit COUNT KEY...: uses the keys in turn, and prints the nanoseconds for each
 * operation and the number of misses. It calls the C library, or with -DBASELINE the files that the
 * library replaced, or with -DHIREDIS Redis. Each operation includes freeing its result.
 */
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum { VALUE_BYTES = 256, MAX_AGE_MS = 1000 };
static long misses;

static void check(bool is_ok, const char *problem)
{
    if (!is_ok) {
        fprintf(stderr, "load: %s\n", problem);
        exit(1);
    }
}

/* A value begins with its key, as in hot.py. */
static void check_value(const char *key, size_t key_size, const char *value, size_t size)
{
    check(size == VALUE_BYTES && memcmp(value, key, key_size) == 0, "wrong value");
}

#ifdef HIREDIS
#include <hiredis/hiredis.h>

static redisContext *redis;

static void open_client(const char *server, bool uses_cache)
{
    redis = redisConnectUnix(server);
    check(redis != NULL && !redis->err, "cannot connect");
}

static void get(const char *key, size_t size)
{
    redisReply *reply = redisCommand(redis, "GET %b", key, size);
    check(reply != NULL && reply->type == REDIS_REPLY_STRING, "GET has failed");
    check_value(key, size, reply->str, reply->len);
    freeReplyObject(reply);
}

static void put(const char *key, size_t size)
{
    check(false, "Redis doesn't sync its writes, so they are not comparable");
}

#define hit get

#else
#include "kv_store.h"

static kv_store *store;

static void get(const char *key, size_t key_size)
{
    char *value;
    size_t size;
    if (kv_store_get(store, key, key_size, &value, &size) != KV_OK)
        check(false, kv_store_error(store));
    check_value(key, key_size, value, size);
    free(value);
}

static void put(const char *key, size_t size)
{
    static char value[VALUE_BYTES];
    if (kv_store_put(store, key, size, value, sizeof value, NULL) != KV_OK)
        check(false, kv_store_error(store));
}

#ifdef BASELINE
#include "kv_cache.h"

static kv_cache *cache;

static void open_client(const char *server, bool uses_cache)
{
    store = kv_store_open(server, 60);
    cache = kv_cache_open(server, NULL);
}

/* It lends the value, whereas the library returns a copy. */
static void hit(const char *key, size_t size)
{
    kv_cache_result result;
    if (kv_cache_get(cache, key, size, MAX_AGE_MS, &result) != KV_OK)
        check(false, result.error);
    check_value(key, size, result.value, result.size);
    misses += !result.is_hit;
}

#else
static void open_client(const char *server, bool uses_cache)
{
    kv_store_options options = {.timeout_ms = 60000, .max_age_ms = uses_cache ? MAX_AGE_MS : 0};
    store = kv_store_open(server, &options);
}

static void hit(const char *key, size_t size)
{
    get(key, size);
    misses += *kv_store_miss_reason(store) != '\0';
}
#endif
#endif

/* Return the number of misses. */
static long repeat(void (*operation)(const char *, size_t), long count, char **keys)
{
    misses = 0;
    for (char **key = keys; count-- > 0; key = key[1] ? key + 1 : keys)
        operation(*key, strlen(*key));
    return misses;
}

int main(int argc, char **argv)
{
    check(argc > 4, "usage: load SERVER put|get|hit COUNT KEY...");
    void (*operation)(const char *, size_t) = argv[2][0] == 'p' ? put : argv[2][0] == 'g' ? get : hit;
    long count = atol(argv[3]);
    open_client(argv[1], operation == hit);
    /* This connects, opens a session, and makes the keys hot. */
    for (time_t deadline = time(NULL) + 20; repeat(operation, argc - 4, argv + 4) > 0;)
        check(time(NULL) < deadline, "not all keys are in shared memory");
    struct timespec start, end;
    clock_gettime(CLOCK_MONOTONIC, &start);
    repeat(operation, count, argv + 4);
    clock_gettime(CLOCK_MONOTONIC, &end);
    printf("%f %ld\n", ((end.tv_sec - start.tv_sec) * 1e9 + end.tv_nsec - start.tv_nsec) / count, misses);
    return 0;
}
