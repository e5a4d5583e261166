/*
 * worker SERVER VALUES: the operations of clients.py with the C library. It prints their names, and
 * then reads lines of OPERATION KEY SIZE REVISION COUNT, and prints an empty line after each.
 */
#include <inttypes.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>

#include "kv_store.h"

enum { TTL_MS = 3600000, TIMEOUT_MS = 60000, INCREMENTS = 10, MAX_CLIENTS = 16 };
static const char *server;
static kv_store *store;
static char values[1 << 20], key[100];
static size_t size;
static uint64_t first_revision;

static void check(bool is_ok)
{
    if (!is_ok) {
        fprintf(stderr, "worker: %s: wrong result. %s\n", key, kv_store_error(store));
        exit(1);
    }
}

/* Free the items, and return their number. */
static size_t consume(kv_store_item *items)
{
    size_t count = 0;
    for (kv_store_item *item = items; item != NULL; item = item->next)
        count++;
    free(items);
    return count;
}

static kv_store *open_store(void)
{
    return kv_store_open(server, &(kv_store_options){.timeout_ms = TIMEOUT_MS});
}

static void get_from(kv_store *source)
{
    kv_store_item *item;
    check(kv_store_read(source, KV_STRING(key), &item) == KV_OK && item->value_size == size);
    free(item);
}

static void connect_and_get(void)
{
    kv_store *new_store = open_store();
    get_from(new_store);
    kv_store_close(new_store);
}

static void get(void)
{
    get_from(store);
}

static void put(void)
{
    check(kv_store_put(store, KV_STRING(key), values, size, NULL) == KV_OK);
}

static void put_ttl(void)
{
    check(kv_store_put_ttl(store, KV_STRING(key), values, size, TTL_MS, NULL) == KV_OK);
}

static void update(void)
{
    kv_store_item *item;
    check(kv_store_read(store, KV_STRING(key), &item) == KV_OK);
    check(kv_store_put_if(store, KV_STRING(key), item->revision, item->value, size, 0, NULL) == KV_OK);
    free(item);
}

static void put_delete(void)
{
    put();
    check(kv_store_delete(store, KV_STRING(key)) == KV_OK);
}

static void list(void)
{
    kv_store_item *items;
    check(kv_store_list(store, KV_STRING(key), &items, NULL) == KV_OK && consume(items) == size);
}

static void watch(void)
{
    uint64_t revision = first_revision - 1;
    kv_store_item *changes;
    for (size_t count = 0; count < size; count += consume(changes))
        check(kv_store_watch(store, KV_STRING(key), KV_STORE_PREFIX, &revision, TIMEOUT_MS, &changes) == KV_OK
              && changes != NULL);
}

static void lock(void)
{
    kv_store_lock *held;
    check(kv_store_lock_acquire(store, KV_STRING(key), "", 0, TTL_MS, TIMEOUT_MS, &held) == KV_OK);
    check(kv_store_lock_release(store, held) == KV_OK);
}

static void increment(void)
{
    check(kv_store_increment(store, KV_STRING(key), 1, NULL) == KV_OK);
}

static void *count_up(void *client)
{
    for (int i = 0; i < INCREMENTS; i++)
        check(kv_store_increment(client, KV_STRING(key), 1, NULL) == KV_OK);
    return NULL;
}

static void contend(void)
{
    static kv_store *clients[MAX_CLIENTS];
    pthread_t threads[MAX_CLIENTS];
    check(size <= MAX_CLIENTS);
    for (size_t i = 0; i < size; i++) {
        if (clients[i] == NULL)
            clients[i] = open_store();
        check(pthread_create(&threads[i], NULL, count_up, clients[i]) == 0);
    }
    for (size_t i = 0; i < size; i++)
        pthread_join(threads[i], NULL);
}

static const struct operation {
    const char *name;
    void (*run)(void);
} operations[] = {
    {"connect", connect_and_get}, {"get", get},   {"put", put},     {"put_ttl", put_ttl}, {"update", update},
    {"put_delete", put_delete},   {"list", list}, {"watch", watch}, {"lock", lock},       {"increment", increment},
    {"contend", contend},         {NULL, NULL},
};

int main(int argc, char **argv)
{
    FILE *file = argc == 3 ? fopen(argv[2], "rb") : NULL;
    if (file == NULL || fread(values, 1, sizeof values, file) == 0) {
        fprintf(stderr, "usage: worker SERVER VALUES\n");
        return 2;
    }
    server = argv[1];
    store = open_store();
    for (const struct operation *operation = operations; operation->name; operation++)
        printf("%s ", operation->name);
    char name[20];
    long count;
    while (putchar('\n'), fflush(stdout),
           scanf("%19s %99s %zu %" SCNu64 " %ld", name, key, &size, &first_revision, &count) == 5)
        for (const struct operation *operation = operations; operation->name; operation++)
            while (strcmp(operation->name, name) == 0 && count-- > 0)
                operation->run();
    return 0;
}
