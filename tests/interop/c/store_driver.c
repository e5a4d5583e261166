/* store_driver SERVERS RETRY_SECONDS: runs examples/c/kv_store.c for test_c_library.py.

   Each line of input is a command with up to two words, and gets one line in reply: a result, the code,
   whether the write may have happened, and the error text. Keys and values are in hexadecimal. */
#define _GNU_SOURCE
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include "kv_store.h"

static kv_store *store;
static const char *servers;
static int puts_each;
static pid_t fixed_pid;

/* This replaces the C library's, so that a child can have the pid of its ancestor. */
pid_t getpid(void)
{
    return fixed_pid ? fixed_pid : syscall(SYS_getpid);
}

static size_t from_hex(char *text)
{
    size_t size = strlen(text) / 2;
    for (size_t i = 0; i < size; i++)
        text[i] = strtol((char[]) {text[2 * i], text[2 * i + 1], '\0'}, NULL, 16);
    return size;
}

static int get(char *key)
{
    char *value;
    size_t size;
    int code = kv_store_get(store, key, from_hex(key), &value, &size);
    assert(code == KV_OK ? value[size] == '\0' : value == NULL && size == 0);
    for (size_t i = 0; i < size; i++)
        printf("%02hhx", value[i]);
    free(value);
    return code;
}

/* All writers send the same put, so the cluster would take it for a retry if they shared a session. */
static void put_often(kv_store *store)
{
    for (int i = 0; i < puts_each; i++) {
        if (kv_store_put(store, "counter", 7, "", 0, NULL) != KV_OK) {
            fprintf(stderr, "%s\n", kv_store_error(store));
            abort();
        }
    }
}

static void *run_thread(void *unused)
{
    kv_store *own = kv_store_open(servers, 120);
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

/* Run a transaction with a large comparison. Unless `key` is empty, it deletes that key. */
static int transact(char *key)
{
    static char large[KV_VALUE_MAX];
    kv_compare compare = {.keys.key = {1, "k"}, .target = KV_TARGET_VALUE,
                          .value = {sizeof large, large}};
    kv_operation deletion = {KV_OPERATION_DELETE, {.deletion.keys.key = {from_hex(key), key}}};
    kv_txn_args arguments = {.txn = {.compares = {1, &compare}, .failure = {*key != '\0', &deletion}}};
    kv_txn_reply reply;
    int code = KV_STORE_CALL(store, KV_TXN, kv_txn, &arguments, &reply);
    assert(arguments.header.session == 0 && arguments.header.deadline_ms == 0);
    assert(reply.result.code == code);
    if (code == KV_OK) /* otherwise, freeing is optional */
        KV_STORE_FREE(kv_txn, &reply);
    else
        printf("%d", reply.result.kv_txn_result_u.error.executed);
    return code;
}

/* Print the number of events since a revision, or else the oldest revision that is left. */
static int watch(uint64_t revision, uint64_t cluster_id)
{
    kv_watch_args arguments = {.header.cluster_id = cluster_id, .position.revision = revision,
                               .wait_ms = 60000};
    kv_watch_reply reply;
    int code = KV_STORE_CALL(store, KV_WATCH, kv_watch, &arguments, &reply);
    printf("%" PRIu64, code == KV_OK ? reply.result.kv_watch_result_u.ok.events.events_len
                                     : (uint64_t) reply.header.compacted_revision);
    KV_STORE_FREE(kv_watch, &reply);
    return code;
}

static void on_signal(int number)
{
    assert(number == SIGUSR1 && write(STDOUT_FILENO, "signal\n", 7) == 7);
}

static int run(const char *command, char *first, char *second)
{
    sigset_t signals;
    sigemptyset(&signals);
    if (strcmp(command, "put") == 0) {
        uint64_t revision;
        int code = kv_store_put(store, first, from_hex(first), second, from_hex(second), &revision);
        printf("%" PRIu64, revision);
        return code;
    }
    if (strcmp(command, "get") == 0)
        return get(first);
    if (strcmp(command, "delete") == 0)
        return kv_store_delete(store, first, from_hex(first));
    if (strcmp(command, "txn") == 0)
        return transact(first);
    if (strcmp(command, "watch") == 0)
        return watch(atoi(first), atoi(second));
    if (strcmp(command, "concurrent") == 0) {
        puts_each = atoi(first);
        write_concurrently();
    } else if (strcmp(command, "fix-pid") == 0) {
        fixed_pid = getpid();
    } else if (strcmp(command, "raise-sigpipe") == 0) {
        sigaddset(&signals, SIGPIPE);
        assert(sigprocmask(SIG_BLOCK, &signals, NULL) == 0 && raise(SIGPIPE) == 0);
    } else {
        assert(strcmp(command, "has-sigpipe") == 0 && sigpending(&signals) == 0);
        printf("%d", sigismember(&signals, SIGPIPE));
    }
    return KV_OK;
}

int main(int argc, char **argv)
{
    assert(argc == 3);
    servers = argv[1];
    if ((store = kv_store_open(servers, atoi(argv[2]))) == NULL)
        return errno;
    sigaction(SIGUSR1, &(struct sigaction) {.sa_handler = on_signal}, NULL); /* without SA_RESTART */
    char *line = NULL;
    for (size_t capacity = 0; getline(&line, &capacity, stdin) > 0; fflush(stdout)) {
        char *rest = line, *command = strsep(&rest, " "), *first = strsep(&rest, " ");
        int code = run(command, first, strsep(&rest, "\n"));
        printf("\t%d\t%d\t%s\n", code, kv_store_may_have_happened(store), kv_store_error(store));
    }
    free(line);
    kv_store_close(store);
    store = NULL; /* so that LeakSanitizer reports whatever is left */
}
