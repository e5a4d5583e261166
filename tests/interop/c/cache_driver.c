/* cache_driver SERVERS NAMESPACE CLUSTER TIMEOUT_MS: reads hot keys for c_reader.py.

   Each line of input is a command, a number, and a key in hexadecimal, and gets one line in reply. */
#define _GNU_SOURCE
#include <assert.h>
#include <errno.h>
#include <grp.h>
#include <inttypes.h>
#include <pthread.h>
#include <sys/sem.h>
#include <sys/wait.h>

#include "guarded_mmap.h"

/* This file takes the place of segment.o, to see each of its loads. */
static void before_load(const void *address, int order);
#define __atomic_load_n(address, order) (before_load(address, order), __atomic_load_n(address, order))
#include "segment.c"
#include "store.h"

static kv_store *store;
static const char *servers;
static kv_store_options options = {.max_age_ms = 60000};
static bool is_stepping;

/* Report a load from DATA, and wait for an empty line. */
static void before_load(const void *address, int order)
{
    size_t offset = (uintptr_t) address - (uintptr_t) mapped_data;
    if (is_stepping && offset < mapped_size) {
        printf("load %zu %d\n", offset / 8, order == __ATOMIC_ACQUIRE);
        assert(getchar() == '\n');
    }
}

/* Changing the age lets a test fill the store's state with reads that are sure to hit. */
static int read_with_age(kv_store *store, const char *key, size_t size, unsigned max_age_ms,
                         kv_store_item **item)
{
    store->client.max_age_ms = max_age_ms;
    return kv_store_read(store, key, size, item);
}

static void get(const char *hex, unsigned max_age_ms)
{
    char key[2 * KV_KEY_MAX];
    size_t size = 0;
    while (sscanf(hex + 2 * size, "%2hhx", (unsigned char *) key + size) == 1)
        size++;
    kv_store_item *item;
    int code = read_with_age(store, key, size, max_age_ms, &item);
    assert(code == KV_OK ? item->value[item->value_size] == '\0' : item == NULL);
    assert((code == KV_OK) == (*kv_store_error(store) == '\0'));
    printf("%d\t", code);
    for (size_t i = 0; item != NULL && i < item->value_size; i++)
        printf("%02hhx", item->value[i]);
    const char *reason = kv_store_miss_reason(store);
    printf("\t%" PRIu64 "\t%" PRIu64 "\t%d\t%s\t%s\n", item ? item->revision : 0,
           item ? item->create_revision : 0, *reason == '\0', reason, kv_store_error(store));
    free(item);
}

/* Read a key that is its own value, until there were both many calls and many hits. */
static void read_often(kv_store *store, const char *key)
{
    for (int i = 0, hits = 0; hits < 50; i++, hits += *kv_store_miss_reason(store) == '\0') {
        kv_store_item *item;
        assert(read_with_age(store, key, 1, i % 2 * 60000, &item) == KV_OK);
        assert(strcmp(item->value, key) == 0);
        free(item);
    }
}

static void *run_thread(void *key)
{
    kv_store *own = kv_store_open(servers, &options);
    read_often(own, key);
    kv_store_close(own);
    return NULL;
}

static void read_concurrently(void)
{
    int status;
    pthread_t threads[2];
    if (fork() == 0) {
        read_often(store, "a");
        kv_store_close(store);
        _exit(0);
    }
    pthread_create(&threads[0], NULL, run_thread, "b");
    pthread_create(&threads[1], NULL, run_thread, "c");
    read_often(store, "d");
    pthread_join(threads[0], NULL);
    pthread_join(threads[1], NULL);
    assert(wait(&status) > 0 && status == 0);
}

/* Add to the segment's semaphore as docs/store/hotcache-layout.md says. The library does without it. */
static bool add_to_semaphore(short amount)
{
    uint64_t tag = 0;
    char line[PATH_MAX];
    FILE *maps = fopen("/proc/self/maps", "r");
    while (fgets(line, sizeof line, maps))
        sscanf(line, "%*[^/]/dev/shm/sunrpc-kv-%*x-%*u-%" SCNx64, &tag);
    fclose(maps);
    assert(tag != 0);
    struct sembuf operation = {.sem_op = amount, .sem_flg = SEM_UNDO | IPC_NOWAIT};
    return semop(semget(tag % INT32_MAX + 1, 1, 0), &operation, 1) == 0;
}

int main(int argc, char **argv)
{
    assert(argc == 5);
    servers = argv[1];
    options.name_space = argv[2];
    options.cluster_id = strtoull(argv[3], NULL, 10);
    options.timeout_ms = atoi(argv[4]);
    if ((store = kv_store_open(servers, &options)) == NULL)
        return errno;
    setlinebuf(stdout);
    char line[4 * KV_KEY_MAX], command[16];
    unsigned number;
    int end;
    while (fgets(line, sizeof line, stdin) && sscanf(line, "%15s %u %n", command, &number, &end) == 2) {
        is_stepping = strcmp(command, "step") == 0;
        if (is_stepping || strcmp(command, "get") == 0) {
            get(line + end, number);
            continue;
        }
        if (strcmp(command, "acquire") == 0) {
            puts(add_to_semaphore(-1) ? "done" : "failed");
            continue;
        }
        if (strcmp(command, "release") == 0) {
            assert(add_to_semaphore(1));
        } else if (strcmp(command, "require") == 0) {
            kv_store_require_revision(store, number);
        } else if (strcmp(command, "concurrent") == 0) {
            read_concurrently();
        } else if (strcmp(command, "user") == 0) {
            assert(seteuid(number) == 0);
        } else if (strcmp(command, "group") == 0) {
            assert(setgroups(0, NULL) == 0 && setegid(number) == 0);
        } else {
            assert(strcmp(command, "overrun") == 0);
            (void) ((const volatile uint64_t *) (mapped_data + mapped_size))[number];
        }
        puts("done");
    }
    kv_store_close(store);
    store = NULL; /* so that LeakSanitizer reports whatever is left */
    return seteuid(getuid());
}
