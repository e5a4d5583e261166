/* cache_driver SERVERS NAMESPACE CLUSTER TIMEOUT_MS: runs examples/c/kv_cache.c for c_reader.py.

   Each line of input is a command, a number, and a key in hexadecimal, and gets one line in reply. */
#define _GNU_SOURCE
#include <assert.h>
#include <grp.h>
#include <pthread.h>
#include <stdint.h>
#include <sys/mman.h>
#include <sys/sem.h>
#include <sys/time.h>
#include <sys/wait.h>

#ifdef __SANITIZE_ADDRESS__
#include <sanitizer/asan_interface.h>

/* AddressSanitizer doesn't know where a mapping ends. So poison the rest of its last page, and put
   more inaccessible memory around it than a slot's two 32-bit sizes can skip. */
static const size_t GUARD = 1ul << 34;

static void *guarded_mmap(void *hint, size_t size, int protection, int flags, int fd, off_t offset)
{
    char *area = mmap(hint, size + 2 * GUARD, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    assert(area != MAP_FAILED);
    ASAN_POISON_MEMORY_REGION(area + GUARD + size, -size % 4096);
    return mmap(area + GUARD, size, protection, flags | MAP_FIXED, fd, offset);
}

static int guarded_munmap(void *memory, size_t size)
{
    ASAN_UNPOISON_MEMORY_REGION((char *) memory + size, -size % 4096);
    return munmap((char *) memory - GUARD, size + 2 * GUARD);
}
#define mmap guarded_mmap
#define munmap guarded_munmap
#endif

static void before_load(const void *address, int order);
#define __atomic_load_n(address, order) (before_load(address, order), __atomic_load_n(address, order))
#include "kv_cache.c"

static kv_cache *cache;
static const char *servers;
static bool is_stepping;

/* Report a load from DATA, and wait for an empty line. */
static void before_load(const void *address, int order)
{
    size_t offset = (uintptr_t) address - (uintptr_t) cache->segment.data;
    if (is_stepping && offset < cache->segment.data_bytes) {
        printf("load %zu %d\n", offset / 8, order == __ATOMIC_ACQUIRE);
        assert(getchar() == '\n');
    }
}

static void get(const char *hex, unsigned max_age_ms)
{
    char key[2 * KV_KEY_MAX];
    size_t size = 0;
    while (sscanf(hex + 2 * size, "%2hhx", (unsigned char *) key + size) == 1)
        size++;
    kv_cache_result result;
    int code = kv_cache_get(cache, key, size, max_age_ms, &result);
    assert(code == KV_OK ? result.value[result.size] == '\0' : result.value == NULL);
    assert((code == KV_OK || code == KV_NOT_FOUND) == (*result.error == '\0'));
    assert(code == KV_INVALID || result.is_hit == (*result.miss_reason == '\0'));
    printf("%d\t", code);
    for (size_t i = 0; i < result.size; i++)
        printf("%02hhx", result.value[i]);
    printf("\t%" PRIu64 "\t%d\t%s\t%s\n", result.mod_revision, result.is_hit, result.miss_reason,
           result.error);
}

/* Read a key that is its own value, until there were both many calls and many hits. */
static void read_often(kv_cache *cache, const char *key)
{
    kv_cache_result result;
    for (int i = 0, hits = 0; hits < 50; i++, hits += result.is_hit) {
        assert(kv_cache_get(cache, key, 1, i % 2 * 60000, &result) == KV_OK);
        assert(strcmp(result.value, key) == 0 && *cache->error == '\0'); /* no attempt has failed */
    }
}

static void *run_thread(void *key)
{
    kv_cache *own = kv_cache_open(servers, &(kv_cache_options) {.timeout_ms = 100000});
    read_often(own, key);
    kv_cache_close(own);
    return NULL;
}

static void read_concurrently(void)
{
    int status;
    pthread_t threads[2];
    if (fork() == 0) {
        read_often(cache, "a");
        kv_cache_close(cache);
        _exit(0);
    }
    pthread_create(&threads[0], NULL, run_thread, "b");
    pthread_create(&threads[1], NULL, run_thread, "c");
    read_often(cache, "d");
    pthread_join(threads[0], NULL);
    pthread_join(threads[1], NULL);
    assert(wait(&status) > 0 && status == 0);
}

/* Add to the segment's semaphore as docs/store/hotcache-layout.md says. kv_cache.c does without it. */
static bool add_to_semaphore(short amount)
{
    uint64_t tag;
    assert(sscanf(cache->segment.path, "/dev/shm/sunrpc-kv-%*x-%*u-%" SCNx64, &tag) == 1);
    struct sembuf operation = {.sem_op = amount, .sem_flg = SEM_UNDO | IPC_NOWAIT};
    return semop(semget(tag % INT32_MAX + 1, 1, 0), &operation, 1) == 0;
}

static void on_alarm(int number)
{
    (void) number;
}

int main(int argc, char **argv)
{
    assert(argc == 5);
    servers = argv[1];
    kv_cache_options options = {argv[2], strtoull(argv[3], NULL, 10), atoi(argv[4])};
    if ((cache = kv_cache_open(servers, &options)) == NULL)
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
            kv_cache_require_revision(cache, number);
        } else if (strcmp(command, "concurrent") == 0) {
            read_concurrently();
        } else if (strcmp(command, "user") == 0) {
            assert(seteuid(number) == 0);
        } else if (strcmp(command, "group") == 0) {
            assert(setgroups(0, NULL) == 0 && setegid(number) == 0);
        } else if (strcmp(command, "alarms") == 0) {
            signal(SIGALRM, on_alarm);
            setitimer(ITIMER_REAL, &(struct itimerval) {{0, number}, {0, number}}, NULL);
        } else {
            assert(strcmp(command, "overrun") == 0);
            load(cache->segment.data + cache->segment.data_bytes / 8 + number);
        }
        puts("done");
    }
    kv_cache_close(cache);
    cache = NULL; /* so that LeakSanitizer reports whatever is left */
    return seteuid(getuid());
}
