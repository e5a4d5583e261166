/* store_driver [NAME=VALUE...]: runs the C library for c_store.py. A name is "servers", or a field of
   kv_store_options.

   Each line of input is a command with up to four words, and gets one line in reply: a result, the code,
   whether the write may have happened, and the error text. Keys and values are in hexadecimal. */
#define _GNU_SOURCE
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <netdb.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>

#include "kv_store_call.h"

struct word {
    char *bytes;
    size_t size;
    uint64_t number;
};

#define BYTES(word) (word).bytes, (word).size
#define IS(name) (strcmp(command, name) == 0)

static kv_store *store;
static const char *servers;
static kv_store_options options;
static int open_errno, puts_each;
static uint64_t watch_revision, lease;
static kv_store_lock *lock;
static pid_t fixed_pid;

/* ------------------------------------------------------------------------------- the system */

/* This replaces libc's, so that a child can have the pid of its ancestor. */
pid_t getpid(void)
{
    return fixed_pid ? fixed_pid : syscall(SYS_getpid);
}

static unsigned long readings_until_pause;
static time_t paused_seconds;

/* Let an hour pass before one reading of the clock, as if the process had been stopped there. */
int __real_clock_gettime(clockid_t clock, struct timespec *time);
int __wrap_clock_gettime(clockid_t clock, struct timespec *time)
{
    if (readings_until_pause != 0 && --readings_until_pause == 0)
        paused_seconds += 3600;
    int result = __real_clock_gettime(clock, time);
    time->tv_sec += paused_seconds;
    return result;
}

typedef int resolver(const char *, const char *, const struct addrinfo *, struct addrinfo **);
resolver __real_getaddrinfo, __wrap_getaddrinfo;

/* Resolve names as tests/kvstore/contract/clients/names.py does. */
int __wrap_getaddrinfo(const char *host, const char *port, const struct addrinfo *hints,
                       struct addrinfo **addresses)
{
    if (strstr(host, ".test") == NULL)
        return __real_getaddrinfo(host, port, hints, addresses);
    char text[4096];
    snprintf(text, sizeof text, "%s/%s", getenv("TEST_HOSTS"), host);
    FILE *file = fopen(text, "r");
    for (; fscanf(file, "%99s", text) == 1; addresses = &(*addresses)->ai_next)
        assert(__real_getaddrinfo(text, port, hints, addresses) == 0);
    return fclose(file);
}

static void on_signal(int number)
{
    if (number == SIGUSR2)
        kv_store_interrupt(store);
    else
        assert(number == SIGALRM || write(STDOUT_FILENO, "signal\n", 7) == 7);
}

static void *interrupt_on_signal(void *signals)
{
    assert(sigwait(signals, &(int) {0}) == 0);
    kv_store_interrupt(store);
    return NULL;
}

/* Let another thread take the next SIGUSR2. */
static void start_interrupter(void)
{
    static sigset_t signals;
    pthread_t thread;
    sigaddset(&signals, SIGUSR2);
    assert(pthread_sigmask(SIG_BLOCK, &signals, NULL) == 0);
    assert(pthread_create(&thread, NULL, interrupt_on_signal, &signals) == 0 && pthread_detach(thread) == 0);
}

/* Let a child take the commands until "end-child", to which this process replies. */
static void hand_over_to_child(void)
{
    int status;
    if (fork() == 0)
        printf("%d", getpid());
    else
        assert(wait(&status) > 0 && status == 0);
}

/* ------------------------------------------------------------------------------- keys */

static void print_hex(const char *bytes, size_t size)
{
    assert(bytes[size] == '\0');
    for (size_t i = 0; i < size; i++) {
        putchar_unlocked("0123456789abcdef"[bytes[i] >> 4 & 15]);
        putchar_unlocked("0123456789abcdef"[bytes[i] & 15]);
    }
}

/* Each result begins as garbage, because the library must set it even after an error. */
static int get(struct word key)
{
    char *value = key.bytes;
    size_t size = 1;
    int code = kv_store_get(store, BYTES(key), &value, &size);
    assert(code == KV_OK || (value == NULL && size == 0));
    if (code == KV_OK)
        print_hex(value, size);
    free(value);
    return code;
}

static int get_items(const char *command, const struct word *words)
{
    kv_store_item *items = &(kv_store_item) {0};
    uint64_t revision = UINT64_MAX;
    int code = IS("read") ? kv_store_read(store, BYTES(words[0]), &items)
             : IS("holder") ? kv_store_lock_holder(store, BYTES(words[0]), &items)
             : IS("list") ? kv_store_list(store, BYTES(words[0]), &items, &revision)
             : kv_store_watch(store, BYTES(words[0]), words[1].number, &watch_revision, words[2].number,
                              &items);
    assert(code == KV_OK || (items == NULL && (!IS("list") || revision == 0)));
    for (const kv_store_item *item = items; item != NULL; item = item->next) {
        assert(item->revision <= (IS("watch") ? watch_revision : revision));
        print_hex(item->key, item->key_size);
        printf(",%s", item->value ? "" : "-");
        if (item->value != NULL)
            print_hex(item->value, item->value_size);
        printf(",%" PRIu64 ",%" PRIu64 " ", item->revision, item->create_revision);
    }
    free(items);
    return code;
}

static int put(const char *command, const struct word *words)
{
    uint64_t revision = UINT64_MAX;
    int code = IS("put") ? kv_store_put(store, BYTES(words[0]), BYTES(words[1]), &revision)
             : IS("put-ttl") ? kv_store_put_ttl(store, BYTES(words[0]), BYTES(words[1]), words[2].number,
                                                &revision)
             : kv_store_put_if(store, BYTES(words[0]), words[2].number, BYTES(words[1]), words[3].number,
                               &revision);
    assert((code == KV_OK) == (revision != 0));
    printf("%" PRIu64, revision);
    return code;
}

static int increment(const struct word *words)
{
    int64_t value = 1;
    int code = kv_store_increment(store, BYTES(words[0]), (int64_t) words[1].number, &value);
    assert(code == KV_OK || value == 0);
    printf("%" PRId64, value);
    return code;
}

/* ------------------------------------------------------------------------------- locks */

/* Print the fencing token and the key. */
static int acquire(const struct word *words)
{
    assert(lock == NULL);
    lock = &(kv_store_lock) {0};
    int code = kv_store_lock_acquire(store, BYTES(words[0]), BYTES(words[1]), words[2].number,
                                     words[3].number, &lock);
    assert((code == KV_OK) == (lock != NULL));
    if (lock != NULL) {
        printf("%" PRIu64 " ", lock->revision);
        print_hex(lock->key, lock->key_size);
    }
    return code;
}

static int release(void)
{
    int code = kv_store_lock_release(store, lock);
    lock = NULL;
    return code;
}

/* ------------------------------------------------------------------------------- kv_store_call.h */

/* Run a transaction with a large comparison. Unless `key` is empty, it deletes that key. */
static int transact(struct word key)
{
    static char large[KV_VALUE_MAX];
    kv_compare compare = {.keys.key = {1, "k"}, .target = KV_TARGET_VALUE, .value = {sizeof large, large}};
    kv_operation deletion = {KV_OPERATION_DELETE, {.deletion.keys.key = {key.size, key.bytes}}};
    kv_txn_args arguments = {.txn = {.compares = {1, &compare}, .failure = {key.size > 0, &deletion}}};
    kv_txn_reply *reply;
    int code = kv_store_call_txn(store, &arguments, &reply);
    assert(arguments.header.session == 0 && arguments.header.deadline_ms == 0);
    assert(reply == NULL || reply->result.code == code);
    printf("%s", reply ? "reply" : "");
    free(reply);
    return code;
}

/* Print the number of events since a revision, or else the oldest revision that is left. */
static int poll_events(uint64_t revision)
{
    kv_watch_args arguments = {.position.revision = revision, .wait_ms = 60000};
    kv_watch_reply *reply;
    int code = kv_store_call_watch(store, &arguments, &reply);
    printf("%" PRIu64, code == KV_OK ? reply->result.kv_watch_result_u.ok.events.events_len
                                     : (uint64_t) reply->header.compacted_revision);
    free(reply);
    return code;
}

static int ask_status(void)
{
    kv_status_reply *reply;
    char *name_space = (char *) (options.name_space ? options.name_space : ""); /* it may be repeated */
    kv_status_args arguments = {.header.name_space = {strlen(name_space), name_space}};
    int code = kv_store_call_status(store, &arguments, &reply);
    free(reply);
    return code;
}

/* Make each mistake, and print those that don't get KV_INVALID and a text. */
static int misuse(void)
{
#define REJECTS(call) if ((call) != KV_INVALID || !*kv_store_error(store)) printf("%s; ", #call)
    char *value;
    void *reply;
    kv_store_item *items;
    uint64_t number = 0, too_high = UINT64_MAX;
    REJECTS(kv_store_get(store, NULL, 1, &value, NULL));
    REJECTS(kv_store_get(store, "k", 0, &value, NULL));
    REJECTS(kv_store_get(store, "k", 1, NULL, NULL));
    REJECTS(kv_store_read(store, NULL, 1, &items));
    REJECTS(kv_store_read(store, "k", 1, NULL));
    REJECTS(kv_store_list(store, NULL, 1, &items, NULL));
    REJECTS(kv_store_list(store, "k", 1, NULL, &number));
    REJECTS(kv_store_watch(store, NULL, 1, 0, &number, 0, &items));
    REJECTS(kv_store_watch(store, "", 0, 0, &number, 0, &items));
    REJECTS(kv_store_watch(store, "k", 1, 2, &number, 0, &items));
    REJECTS(kv_store_watch(store, "k", 1, 0, NULL, 0, &items));
    REJECTS(kv_store_watch(store, "k", 1, 0, &too_high, 0, &items));
    REJECTS(kv_store_watch(store, "k", 1, 0, &number, 0, NULL));
    REJECTS(kv_store_put(store, NULL, 1, "v", 1, NULL));
    REJECTS(kv_store_put(store, "k", 1, NULL, 1, NULL));
    REJECTS(kv_store_put_ttl(store, "k", 1, NULL, 1, 1000, NULL));
    REJECTS(kv_store_put_ttl(store, "k", 1, "v", 1, UINT64_MAX, NULL));
    REJECTS(kv_store_put_if(store, NULL, 1, 0, "v", 1, 0, NULL));
    REJECTS(kv_store_increment(store, NULL, 1, 1, NULL));
    REJECTS(kv_store_increment(store, "", 0, 1, NULL));
    REJECTS(kv_store_delete(store, NULL, 1));
    REJECTS(kv_store_delete(store, "", 0));
    REJECTS(kv_store_delete_if(store, NULL, 0, 1));
    REJECTS(kv_store_register(store, "k", 1, "v", 1, 1000, NULL));
    REJECTS(kv_store_register(store, "k", 1, "v", 1, 0, &number));
    REJECTS(kv_store_lock_acquire(store, NULL, 1, "v", 1, 1000, 0, &lock));
    REJECTS(kv_store_lock_acquire(store, NULL, 0, "v", 1, 1000, 0, &lock));
    REJECTS(kv_store_lock_acquire(store, "k", 1, NULL, 1, 1000, 0, &lock));
    REJECTS(kv_store_lock_acquire(store, "k", 1, "v", 1, 0, 0, &lock));
    REJECTS(kv_store_lock_acquire(store, "k", 1, "v", 1, UINT64_MAX, 0, &lock));
    REJECTS(kv_store_lock_acquire(store, "k", 1, "v", 1, 1000, 0, NULL));
    REJECTS(kv_store_lock_renew(store, NULL));
    REJECTS(kv_store_lock_holder(store, NULL, 1, &items));
    REJECTS(kv_store_lock_holder(store, "k", 1, NULL));
    REJECTS(kv_store_call(store, 0, &(kv_status_args) {0}, &reply));
    REJECTS(kv_store_call(store, 1000, &(kv_status_args) {0}, &reply));
    REJECTS(kv_store_call(store, KV_STATUS, NULL, &reply));
    REJECTS(kv_store_call_status(store, NULL, NULL));
    REJECTS(kv_store_call(store, KV_STATUS, &(kv_status_args) {.header.cluster_id = 1}, &reply));
    REJECTS(kv_store_call(store, KV_STATUS, &((kv_status_args) {.header.name_space = {1, "x"}}), &reply));
    kv_store_require_revision(store, 0);
    assert(kv_store_miss_reason(store) != NULL);
    return KV_OK;
}

/* ------------------------------------------------------------------------------- threads and forks */

/* All writers send the same put, so the cluster would take it for a retry if they shared a session. */
static void put_often(kv_store *store)
{
    for (int i = 0; i < puts_each; i++) {
        if (kv_store_put(store, KV_STRING("counter"), NULL, 0, NULL) != KV_OK) {
            fprintf(stderr, "%s\n", kv_store_error(store));
            abort();
        }
    }
}

static void *run_thread(void *unused)
{
    kv_store *own = kv_store_open(servers, &options);
    put_often(own);
    kv_store_close(own);
    return unused;
}

/* Like a daemon, close the inherited descriptors, and reuse their numbers. */
static void run_daemon(void)
{
    for (int fd = 3; fd < 16; fd++)
        assert(dup2(STDERR_FILENO, fd) == fd);
    put_often(store);
    kv_store_close(store);
    for (int fd = 3; fd < 16; fd++)
        assert(fcntl(fd, F_GETFD) == 0);
}

/* Run five writers: this thread, two others, and two children that inherit its store. */
static void write_concurrently(void)
{
    pthread_t threads[2];
    int status;
    for (int i = 0; i < 2; i++) {
        if (fork() == 0) {
            i == 0 ? put_often(store) : run_daemon();
            _exit(0);
        }
    }
    for (int i = 0; i < 2; i++)
        assert(pthread_create(&threads[i], NULL, run_thread, NULL) == 0);
    put_often(store);
    for (int i = 0; i < 2; i++)
        assert(pthread_join(threads[i], NULL) == 0 && wait(&status) > 0 && status == 0);
}

/* ------------------------------------------------------------------------------- commands */

static void prepare(const char *command, uint64_t number)
{
    sigset_t signals;
    sigemptyset(&signals);
    if (IS("watch-after")) {
        watch_revision = number;
    } else if (IS("remaining")) {
        printf("%" PRIu64, kv_store_lock_remaining_ms(lock));
    } else if (IS("errno")) {
        printf("%d", store ? 0 : open_errno);
    } else if (IS("concurrent")) {
        puts_each = number;
        write_concurrently();
    } else if (IS("strerror")) {
        printf("%s", kv_store_strerror((int) number));
    } else if (IS("interrupt")) {
        kv_store_interrupt(store);
    } else if (IS("start-interrupter")) {
        start_interrupter();
    } else if (IS("pause-at")) {
        readings_until_pause = number;
    } else if (IS("fork")) {
        hand_over_to_child();
    } else if (IS("end-child")) {
        kv_store_close(store);
        _exit(0);
    } else if (IS("fix-pid")) {
        fixed_pid = getpid();
    } else if (IS("timer")) {
        struct timeval interval = {0, number * 1000};
        assert(setitimer(ITIMER_REAL, &(struct itimerval) {interval, interval}, NULL) == 0);
    } else if (IS("raise-sigpipe")) {
        sigaddset(&signals, SIGPIPE);
        assert(sigprocmask(SIG_BLOCK, &signals, NULL) == 0 && raise(SIGPIPE) == 0);
    } else {
        assert(IS("has-sigpipe") && sigpending(&signals) == 0);
        printf("%d", sigismember(&signals, SIGPIPE));
    }
}

static int run(const char *command, const struct word *words)
{
    if (IS("get"))
        return get(words[0]);
    if (IS("read") || IS("list") || IS("watch") || IS("holder"))
        return get_items(command, words);
    if (IS("put") || IS("put-ttl") || IS("put-if"))
        return put(command, words);
    if (IS("increment"))
        return increment(words);
    if (IS("delete"))
        return kv_store_delete(store, BYTES(words[0]));
    if (IS("delete-if"))
        return kv_store_delete_if(store, BYTES(words[0]), words[1].number);
    if (IS("register"))
        return kv_store_register(store, BYTES(words[0]), BYTES(words[1]), words[2].number, &lease);
    if (IS("unregister"))
        return kv_store_unregister(store, lease);
    if (IS("acquire"))
        return acquire(words);
    if (IS("renew"))
        return kv_store_lock_renew(store, lock);
    if (IS("release"))
        return release();
    if (IS("txn"))
        return transact(words[0]);
    if (IS("poll"))
        return poll_events(words[0].number);
    if (IS("status"))
        return ask_status();
    if (IS("misuse"))
        return misuse();
    prepare(command, words[0].number);
    return KV_OK;
}

/* Read a word in both ways. Its bytes get a block of their own, so that ASan sees a read past them. */
static struct word parse_word(const char *text)
{
    size_t size = strlen(text) / 2;
    struct word word = {malloc(size), size, strtoull(text, NULL, 10)};
    for (size_t i = 0; i < size; i++) {
        int high = text[2 * i], low = text[2 * i + 1];
        word.bytes[i] = (high % 16 + high / 64 * 9) << 4 | (low % 16 + low / 64 * 9);
    }
    return word;
}

static void set_option(char *value)
{
#define NUMBER(field) if (IS(#field)) { options.field = strtoull(value, NULL, 10); return; }
#define TEXT(field) if (IS(#field)) { options.field = value; return; }
    const char *command = strsep(&value, "=");
    NUMBER(timeout_ms) NUMBER(max_age_ms) NUMBER(cluster_id) NUMBER(use_tls)
    TEXT(name_space) TEXT(user) TEXT(password)
    TEXT(tls_ca) TEXT(tls_cert) TEXT(tls_key) TEXT(tls_server_name)
    assert(IS("servers"));
    servers = value;
}

int main(int argc, char **argv)
{
    for (int i = 1; i < argc; i++)
        set_option(argv[i]);
    store = kv_store_open(servers, &options);
    open_errno = errno;
    sigaction(SIGUSR1, &(struct sigaction) {.sa_handler = on_signal}, NULL); /* without SA_RESTART */
    sigaction(SIGUSR2, &(struct sigaction) {.sa_handler = on_signal, .sa_flags = SA_RESTART}, NULL);
    sigaction(SIGALRM, &(struct sigaction) {.sa_handler = on_signal, .sa_flags = SA_RESTART}, NULL);
    char *line = NULL;
    for (size_t capacity = 0; getline(&line, &capacity, stdin) > 0; fflush(stdout)) {
        char *rest = line, *command = strsep(&rest, " \n");
        struct word words[4];
        for (int i = 0; i < 4; i++)
            words[i] = parse_word(rest ? strsep(&rest, " \n") : "");
        int code = run(command, words);
        printf("\t%d\t%d\t%s\n", code, kv_store_may_have_happened(store), kv_store_error(store));
        for (int i = 0; i < 4; i++)
            free(words[i].bytes);
    }
    free(line);
    free(lock); /* as if the holder had crashed */
    kv_store_close(store);
    store = NULL; /* so that LeakSanitizer reports whatever is left */
}
