/*
 * load SERVER COUNT KEY...: gets the keys in turn, and prints the nanoseconds for each get and the
 * number of misses. It calls the C library, or with -DHIREDIS Redis. Each get includes freeing its result.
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

static void open_client(const char *server)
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

#else
#include "kv_store.h"

static kv_store *store;

static void open_client(const char *server)
{
    store = kv_store_open(server, &(kv_store_options){.timeout_ms = 60000, .max_age_ms = MAX_AGE_MS});
}

static void get(const char *key, size_t key_size)
{
    char *value;
    size_t size;
    if (kv_store_get(store, key, key_size, &value, &size) != KV_OK)
        check(false, kv_store_error(store));
    check_value(key, key_size, value, size);
    free(value);
    misses += *kv_store_miss_reason(store) != '\0';
}
#endif

/* Return the number of misses. */
static long repeat(long count, char **keys)
{
    misses = 0;
    for (char **key = keys; count-- > 0; key = key[1] ? key + 1 : keys)
        get(*key, strlen(*key));
    return misses;
}

int main(int argc, char **argv)
{
    check(argc > 3, "usage: load SERVER COUNT KEY...");
    long count = atol(argv[2]);
    open_client(argv[1]);
    /* This connects, and makes the keys hot. */
    for (time_t deadline = time(NULL) + 20; repeat(argc - 3, argv + 3) > 0;)
        check(time(NULL) < deadline, "not all keys are in shared memory");
    struct timespec start, end;
    clock_gettime(CLOCK_MONOTONIC, &start);
    repeat(count, argv + 3);
    clock_gettime(CLOCK_MONOTONIC, &end);
    printf("%f %ld\n", ((end.tv_sec - start.tv_sec) * 1e9 + end.tv_nsec - start.tv_nsec) / count, misses);
    return 0;
}
