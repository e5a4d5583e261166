/*
 * operation_driver MODE MAX_AGE_MS OPERATION: runs one of operations.c with kvctl's variables.
 * It prepares the operation, and checks its effect, through the node in the variable WITNESS, if any.
 * After it has sent the procedure with the number in STOP_AFTER, it acts as if stopped for an hour.
 *
 *     list     prints the names of all operations
 *     run      runs it once, and prints its code and the error
 *     warm     fails each allocation in turn on a store that is in use, and prints how often it did
 *     cold     does the same with a new store each time, including the allocations of kv_store_open
 */
#include <dirent.h>
#include <errno.h>
#include <netdb.h>
#include <poll.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <time.h>

#include "operations.h"

static long allocations_left = -1; /* before one fails; negative while none does */
static bool is_lasting;            /* all later ones fail, too */
static bool has_failed, has_mmap_failed;

static bool must_fail(const char *function)
{
    if (allocations_left < 0 || allocations_left-- > 0)
        return false;
    allocations_left = is_lasting ? 0 : -1;
    has_mmap_failed |= strcmp(function, "mmap") == 0;
    errno = ENOMEM;
    return has_failed = true;
}

#define WRAP(type, name, failure, parameters, arguments)                               \
    type __real_##name parameters;                                                     \
    type __wrap_##name parameters { return must_fail(#name) ? failure : __real_##name arguments; }
WRAP(void *, malloc, NULL, (size_t size), (size))
WRAP(void *, calloc, NULL, (size_t count, size_t size), (count, size))
WRAP(void *, realloc, NULL, (void *block, size_t size), (block, size))
WRAP(void *, mmap, MAP_FAILED, (void *hint, size_t size, int protection, int flags, int fd, off_t offset),
     (hint, size, protection, flags, fd, offset))
WRAP(int, getaddrinfo, EAI_MEMORY, (char *host, char *port, void *hints, void *list),
     (host, port, hints, list))
#ifdef WRAPS_OPENSSL
WRAP(void *, BIO_meth_new, NULL, (int type, char *name), (type, name))
WRAP(void *, BIO_new, NULL, (void *method), (method))
WRAP(void *, SSL_CTX_new, NULL, (void *method), (method))
WRAP(void *, SSL_new, NULL, (void *context), (context))
#endif

static time_t seconds_stopped;

ssize_t __real_send(int fd, const void *call, size_t size, int flags);
ssize_t __wrap_send(int fd, const void *call, size_t size, int flags)
{
    ssize_t count = __real_send(fd, call, size, flags);
    const char *procedure = getenv("STOP_AFTER");
    if (procedure != NULL && ((const uint8_t *) call)[27] == atoi(procedure)) {
        poll(&(struct pollfd) {fd, POLLIN, 0}, 1, -1);
        seconds_stopped += 3600;
    }
    return count;
}

int __real_clock_gettime(clockid_t clock, struct timespec *time);
int __wrap_clock_gettime(clockid_t clock, struct timespec *time)
{
    int result = __real_clock_gettime(clock, time);
    time->tv_sec += seconds_stopped;
    return result;
}

static kv_store_options options;
static kv_store *witness; /* whose allocations never fail */

struct state {
    uint64_t revision, compacted_revision, lease_code;
};

static struct state read_state(void)
{
    kv_lease_ttl_reply *reply;
    int code = kv_store_call_lease_ttl(witness, &(kv_lease_ttl_args) {.lease = LEASE}, &reply);
    CHECK(code == KV_OK || code == KV_LEASE_UNKNOWN);
    struct state state = {reply->header.revision, reply->header.compacted_revision, code};
    free(reply);
    return state;
}

/* LeakSanitizer sees neither descriptors nor mappings. */
static int count_resources(void)
{
    int count = 0;
    char line[4096];
    DIR *descriptors = opendir("/proc/self/fd");
    while (readdir(descriptors) != NULL)
        count++;
    closedir(descriptors);
    FILE *maps = fopen("/proc/self/maps", "r");
    while (fgets(line, sizeof line, maps) != NULL)
        count += strstr(line, "/dev/shm/") != NULL;
    fclose(maps);
    return count;
}

static void prepare(const struct operation *operation)
{
    CHECK(operation->prepare == NULL || operation->prepare(witness) == KV_OK);
}

/* Let an allocation fail, and check the outcome. Open the store if it is NULL, and leave it usable. */
static void run_with_failure(const struct operation *operation, kv_store **store, long index)
{
    prepare(operation);
    struct state before = read_state();
    has_failed = false;
    allocations_left = index;
    if (*store == NULL && (*store = kv_store_open(NULL, &options)) == NULL) {
        CHECK(has_failed && errno == ENOMEM && strstr(kv_store_error(NULL), "memory") != NULL);
        allocations_left = -1;
        return;
    }
    int code = run_operation(operation, *store);
    allocations_left = -1;

    struct state after = read_state();
    bool has_changed = memcmp(&before, &after, sizeof before) != 0;
    bool must_change = operation->is_write && operation->code == KV_OK;
    if (code != operation->code) {
        if (!has_failed || code != KV_NO_MEMORY || strstr(kv_store_error(*store), "memory") == NULL) {
            fprintf(stderr, "allocation %ld: code %d, %s\n", index, code, kv_store_error(*store));
            abort();
        }
        /* Once a write is sent, the next allocation is for its reply. So it has happened by then. */
        must_change &= kv_store_may_have_happened(*store);
    }
    /* A candidate may have joined and left the queue before it failed. */
    CHECK(has_changed == must_change || strncmp(operation->name, "lock", 4) == 0);
    prepare(operation);
    CHECK(run_operation(operation, *store) == operation->code);
}

static int fail_each_allocation(const struct operation *operation, bool is_cold)
{
    int count = 0;
    kv_store *store = NULL;
    if (!is_cold)
        run_with_failure(operation, &store, -1);
    while (!is_cold && options.max_age_ms != 0 && *kv_store_miss_reason(store) != '\0')
        CHECK(run_operation(operation, store) == KV_OK);
    for (int round = 0; round < 2; round++) {
        is_lasting = round == 1;
        has_failed = true;
        for (long index = 0; has_failed; index++, count += has_failed) {
            run_with_failure(operation, &store, index);
            if (is_cold) {
                kv_store_close(store);
                store = NULL;
            }
        }
    }
    kv_store_close(store);
    CHECK(has_mmap_failed || !is_cold || options.max_age_ms == 0); /* or the node has no segment */
    return count;
}

static void on_alarm(int number)
{
    (void) number;
}

static void run(const struct operation *operation, const char *mode)
{
    if (strcmp(operation->name, "watch_until_signal") == 0) {
        sigaction(SIGALRM, &(struct sigaction) {.sa_handler = on_alarm, .sa_flags = SA_RESTART}, NULL);
        setitimer(ITIMER_REAL, &(struct itimerval) {{0, 5000}, {0, 5000}}, NULL);
    }
    witness = kv_store_open(getenv("WITNESS"), NULL);
    if (strcmp(mode, "run") == 0) {
        if (getenv("WITNESS") != NULL)
            prepare(operation);
        kv_store *store = kv_store_open(NULL, &options);
        int code = run_operation(operation, store);
        printf("%d %s\n", code, kv_store_error(store));
        kv_store_close(store);
    } else {
        printf("%d\n", fail_each_allocation(operation, strcmp(mode, "cold") == 0));
    }
    kv_store_close(witness);
    witness = NULL; /* so that LeakSanitizer reports whatever is left */
    setitimer(ITIMER_REAL, &(struct itimerval) {0}, NULL);
}

int main(int argc, char **argv)
{
    CHECK(argc >= 3);
    options.max_age_ms = atoi(argv[2]);
    int resources = count_resources();
    for (const struct operation *operation = OPERATIONS; operation < OPERATIONS + OPERATION_COUNT; operation++) {
        if (strcmp(argv[1], "list") == 0)
            puts(operation->name);
        else if (strcmp(argv[3], operation->name) == 0)
            run(operation, argv[1]);
    }
    CHECK(count_resources() == resources);
    return 0;
}
