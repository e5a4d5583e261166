/*
 * daemon NAME PORT: answers each UDP request on loopback, such as "colour", with the key config/colour.
 * It registers as services/NAME, and finds the cluster through kvctl's variables.
 *
 * A call to the store can block for its whole timeout, so the main thread makes none. One thread keeps the
 * registration alive, and another hands over the settings whenever they change. Each has its own store.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/signalfd.h>
#include <unistd.h>
#include <kv_store.h>

#define PREFIX "config/"
enum { TTL_MS = 6000, RETRY_MS = 200, STOP_MS = 700 };

static char key[256], address[32];
static int settings_pipe[2]; /* carries pointers to lists, which the main thread then owns */
static int stop_pipe[2];     /* readable once the threads should end */

/* Sleep, and return false as soon as the daemon is stopping. */
static bool keeps_running(int pause_ms)
{
    return poll(&(struct pollfd) {stop_pipe[0], POLLIN, 0}, 1, pause_ms) <= 0;
}

/* Log only when the code changes, so that an outage doesn't flood the log. */
static void report(const char *task, kv_store *store, int code, int *last_code)
{
    if (code != *last_code)
        warnx("%s: %s", task, code == KV_OK ? "working again" : kv_store_error(store));
    *last_code = code;
}

static void *keep_registered(void *store)
{
    uint64_t lease = 0;
    int code, last_code = KV_OK;
    do {
        code = kv_store_register(store, KV_STRING(key), KV_STRING(address), TTL_MS, &lease);
        report("registration", store, code, &last_code);
    } while (keeps_running(code == KV_UNAVAILABLE ? RETRY_MS : TTL_MS / 3));
    if (kv_store_unregister(store, lease) != KV_OK)
        warnx("cannot unregister: %s", kv_store_error(store));
    return NULL;
}

/* Settings are few, so list them all after each watch. That also drops those that a restore has removed. */
static void *follow_settings(void *store)
{
    int code, last_list_code = KV_OK, last_watch_code = KV_OK;
    do {
        kv_store_item *settings, *changes;
        uint64_t revision;
        code = kv_store_list(store, KV_STRING(PREFIX), &settings, &revision);
        report("settings", store, code, &last_list_code);
        if (code != KV_OK)
            continue;
        if (write(settings_pipe[1], &settings, sizeof settings) < 0)
            err(1, "cannot wake the main thread");
        code = kv_store_watch(store, KV_STRING(PREFIX), KV_STORE_PREFIX, &revision, 60000, &changes);
        report("watch", store, code, &last_watch_code);
        free(changes);
    } while (keeps_running(code == KV_OK ? 0 : RETRY_MS));
    return NULL;
}

static void answer_request(int server, const kv_store_item *settings, bool is_ready)
{
    char name[256] = PREFIX;
    struct sockaddr_in client;
    socklen_t size = sizeof client;
    if (recvfrom(server, name + strlen(PREFIX), sizeof name - sizeof PREFIX, 0, (void *) &client, &size) < 0)
        return;
    name[strcspn(name, "\r\n")] = '\0';
    while (settings != NULL && strcmp(settings->key, name) != 0)
        settings = settings->next;
    char reply[1024]; /* so that it fits into one packet */
    int length = !is_ready || !settings ? sprintf(reply, "error: %s\n", is_ready ? "not set" : "not ready")
                                        : snprintf(reply, sizeof reply, "%s\n", settings->value);
    if (length >= (int) sizeof reply)
        length = sprintf(reply, "error: too long\n");
    sendto(server, reply, length, 0, (void *) &client, size);
}

/* Answer from memory until a signal arrives. After any error, the last settings stay in use. */
static void serve(int server, int signals)
{
    struct pollfd events[] = {{signals, POLLIN, 0}, {settings_pipe[0], POLLIN, 0}, {server, POLLIN, 0}};
    kv_store_item *settings = NULL, *newer;
    for (bool is_ready = false; !events[0].revents;) {
        if (poll(events, 3, -1) < 0)
            continue;
        if (events[1].revents && read(settings_pipe[0], &newer, sizeof newer) == sizeof newer) {
            free(settings);
            settings = newer;
            is_ready = true;
        }
        if (events[2].revents)
            answer_request(server, settings, is_ready);
    }
    free(settings);
}

int main(int argc, char **argv)
{
    long port = argc == 3 && *argv[1] && !argv[2][strspn(argv[2], "0123456789")] ? atol(argv[2]) : 0;
    if (port < 1 || port > 65535 || snprintf(key, sizeof key, "services/%s", argv[1]) >= (int) sizeof key)
        errx(2, "usage: daemon NAME PORT");
    sprintf(address, "127.0.0.1:%ld", port);
    struct sockaddr_in local = {AF_INET, htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
    int server = socket(AF_INET, SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (bind(server, (void *) &local, sizeof local) != 0)
        err(1, "%s", address);
    kv_store *registry = kv_store_open(NULL, NULL), *config = kv_store_open(NULL, NULL);
    if (registry == NULL || config == NULL)
        errx(1, "%s", kv_store_error(NULL));

    sigset_t mask; /* Threads inherit it, so only the signalfd gets these. A child process must reset it. */
    sigemptyset(&mask);
    sigaddset(&mask, SIGINT);
    sigaddset(&mask, SIGTERM);
    pthread_sigmask(SIG_BLOCK, &mask, NULL);
    int signals = signalfd(-1, &mask, SFD_CLOEXEC);
    pthread_t registrar, watcher;
    if (signals < 0 || pipe2(settings_pipe, O_CLOEXEC) || pipe2(stop_pipe, O_CLOEXEC) ||
        pthread_create(&registrar, NULL, keep_registered, registry) ||
        pthread_create(&watcher, NULL, follow_settings, config))
        errx(1, "cannot start: out of descriptors or threads");
    serve(server, signals);

    if (write(stop_pipe[1], "", 1) < 0)
        err(1, "cannot stop the threads");
    kv_store_interrupt(config);
    /* In an outage, a thread may be in another call. Don't wait for that: the key expires anyway. */
    struct timespec deadline;
    clock_gettime(CLOCK_MONOTONIC, &deadline);
    long nanoseconds = deadline.tv_nsec + STOP_MS * 1000000L;
    deadline = (struct timespec) {deadline.tv_sec + nanoseconds / 1000000000, nanoseconds % 1000000000};
    if (pthread_clockjoin_np(watcher, NULL, CLOCK_MONOTONIC, &deadline) == 0)
        kv_store_close(config);
    if (pthread_clockjoin_np(registrar, NULL, CLOCK_MONOTONIC, &deadline) == 0)
        kv_store_close(registry);
}
