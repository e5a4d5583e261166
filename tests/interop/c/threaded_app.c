/* threaded_app: uses the library from several threads in all the ways that kv_store.h allows. */
#include <assert.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "kv_store.h"

enum { WORKERS = 2, ROUNDS = 20 };

static atomic_int changes_seen;
static atomic_bool is_stopping;

static void check(kv_store *store, int code, int expected_code)
{
    if (code != expected_code) {
        fprintf(stderr, "%s, %s\n", kv_store_strerror(code), kv_store_error(store));
        abort();
    }
}

/* Keys, values and error texts have sizes that XDR must pad. */
static void *work(void *key)
{
    kv_store *store = kv_store_open(NULL, &(kv_store_options) {.max_age_ms = 60000});
    assert(kv_store_open("a b", NULL) == NULL && *kv_store_error(NULL));
    for (int i = 0; i < ROUNDS; i++) {
        kv_store_item *items;
        check(store, kv_store_put_ttl(store, KV_STRING(key), KV_STRING("red"), 600000, NULL), KV_OK);
        check(store, kv_store_put_if(store, KV_STRING(key), 0, KV_STRING("red"), 0, NULL), KV_CONFLICT);
        check(store, kv_store_list(store, KV_STRING("key/"), &items, NULL), KV_OK);
        free(items);
        for (int j = 0; j < 10; j++) {
            check(store, kv_store_read(store, KV_STRING(key), &items), KV_OK);
            free(items);
        }
    }
    kv_store_close(store);
    return NULL;
}

static uint64_t revision;

static void *watch(void *store)
{
    while (!is_stopping) {
        kv_store_item *changes;
        check(store, kv_store_watch(store, KV_STRING("key/"), KV_STORE_PREFIX, &revision, -1, &changes), KV_OK);
        for (const kv_store_item *change = changes; change != NULL; change = change->next)
            changes_seen++;
        free(changes);
    }
    return NULL;
}

int main(void)
{
    kv_store *store = kv_store_open(NULL, NULL);
    check(store, kv_store_put(store, KV_STRING("start"), NULL, 0, &revision), KV_OK);
    pthread_t watcher, workers[WORKERS];
    char *keys[WORKERS] = {"key/a", "key/b"};
    assert(pthread_create(&watcher, NULL, watch, store) == 0);
    for (int i = 0; i < WORKERS; i++)
        assert(pthread_create(&workers[i], NULL, work, keys[i]) == 0);
    for (int i = 0; i < 200; i++, usleep(1000))
        kv_store_interrupt(store);
    for (int i = 0; i < WORKERS; i++)
        assert(pthread_join(workers[i], NULL) == 0);
    while (changes_seen < WORKERS * ROUNDS)
        usleep(1000);
    is_stopping = true;
    kv_store_interrupt(store);
    assert(pthread_join(watcher, NULL) == 0);
    kv_store_close(store);
    printf("%d changes\n", changes_seen);
}
