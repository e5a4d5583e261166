#define _GNU_SOURCE
#include "fake_network.h"

#include <assert.h>
#include <errno.h>
#include <netdb.h>
#include <poll.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <time.h>

enum { SOCKETS_MAX = 32, OUTPUT_MAX = 1 << 18, FILE_MAX = 1 << 16, FLOOD_DELAY = 20 * MILLISECONDS };

/* The node's end of a connection. */
static struct peer {
    uint8_t *output; /* NULL unless it is connected */
    size_t start, end;
    uint8_t xid[4];
    int64_t delay, ready_time;
    enum action action;
} peers[SOCKETS_MAX];

int64_t fake_time;
int open_sockets;
static const uint8_t *step, *script_end;
static bool is_healthy;
static unsigned refusals;

struct bytes read_file(const char *path)
{
    FILE *file = fopen(path, "r");
    assert(file != NULL);
    struct bytes bytes = {malloc(FILE_MAX), 0};
    bytes.size = fread(bytes.data, 1, FILE_MAX, file);
    assert(feof(file));
    fclose(file);
    return bytes;
}

struct bytes *healthy_reply(uint32_t program, uint32_t procedure)
{
    static struct { uint32_t program, procedure; struct bytes bytes; } replies[32], *reply;
    for (reply = replies; reply->program != 0; reply++)
        if (reply->program == program && reply->procedure == procedure)
            return &reply->bytes;
    char path[64];
    sprintf(path, "reply-%u-%u", program, procedure);
    reply->program = program;
    reply->procedure = procedure;
    reply->bytes = read_file(path);
    return &reply->bytes;
}

static const uint8_t *find_step(const uint8_t *start)
{
    const uint8_t *next = memmem(start, script_end - start, SEPARATOR, 4);
    return next != NULL && script_end - next >= 6 ? next : script_end;
}

size_t follow_script(const uint8_t *script, size_t size)
{
    fake_time = 1000000 * MILLISECONDS;
    is_healthy = refusals = 0;
    script_end = script + size;
    step = find_step(script);
    size_t count = 0;
    for (const uint8_t *next = step; next < script_end; next = find_step(next + 6))
        count++;
    return count;
}

void recover(void)
{
    is_healthy = true;
    refusals = 0;
    for (struct peer *peer = peers; peer < peers + SOCKETS_MAX; peer++)
        peer->delay = peer->ready_time = 0;
}

static void append(struct peer *peer, const void *data, size_t size)
{
    size = MIN(size, OUTPUT_MAX - peer->end);
    memcpy(peer->output + peer->end, data, size);
    peer->end += size;
}

static void append_mark(struct peer *peer, size_t size, bool is_last)
{
    append(peer, &(uint32_t) {htonl(size | (uint32_t) is_last << 31)}, 4);
}

static void answer(struct peer *peer, const uint8_t *xid, const uint8_t *reply, size_t size, size_t limit)
{
    size_t done = MIN(size, limit);
    append_mark(peer, 4 + done, done == size);
    append(peer, xid, 4);
    append(peer, reply, done);
    for (size_t count; (count = MIN(size - done, limit)) > 0; done += count) {
        append_mark(peer, count, done + count == size);
        append(peer, reply + done, count);
    }
}

static void take_step(struct peer *peer, const uint8_t *xid)
{
    const uint8_t *reply = step + 6, *next = find_step(reply);
    enum action action = peer->action = step[4] % ACTION_COUNT;
    unsigned number = step[5];
    if (action < SEND)
        answer(peer, action == ANSWER_PREVIOUS ? peer->xid : xid, reply, next - reply,
               action == FRAGMENT ? number + 1 : SIZE_MAX);
    else if (action < SIGNAL)
        append(peer, reply, next - reply);
    peer->delay = action == TRICKLE ? number * MILLISECONDS : action == FLOOD ? FLOOD_DELAY : 0;
    peer->ready_time = fake_time + MAX(peer->delay, action == REPEAT ? 5 * MILLISECONDS : 0);
    refusals = action == REFUSE ? number : 0;
    step = action == REPEAT ? step : next;
}

/* ------------------------------------------------------------------------------- the C library's calls */

int __wrap_connect(int fd, const struct sockaddr *address, socklen_t size)
{
    (void) address, (void) size;
    assert(fd < SOCKETS_MAX);
    if (refusals > 0) {
        refusals--;
        errno = ECONNREFUSED;
        return -1;
    }
    static uint8_t outputs[SOCKETS_MAX][OUTPUT_MAX];
    peers[fd] = (struct peer) {.output = outputs[fd]};
    open_sockets++;
    return 0;
}

int __real_close(int fd);
int __wrap_close(int fd)
{
    open_sockets -= peers[fd].output != NULL;
    peers[fd].output = NULL;
    return __real_close(fd);
}

/* The library sends each call at once, as one fragment. */
ssize_t __wrap_send(int fd, const uint8_t *call, size_t size, int flags)
{
    assert(flags & MSG_NOSIGNAL && size >= 28);
    struct peer *peer = &peers[fd];
    if (peer->start == peer->end)
        peer->start = peer->end = 0;
    if (is_healthy) {
        uint32_t words[7];
        memcpy(words, call, sizeof words);
        const struct bytes *reply = healthy_reply(ntohl(words[4]), ntohl(words[6]));
        answer(peer, call + 4, reply->data, reply->size, SIZE_MAX);
    } else if (step < script_end) {
        take_step(peer, call + 4);
    }
    memcpy(peer->xid, call + 4, 4);
    return size;
}

ssize_t __wrap_recv(int fd, void *buffer, size_t size, int flags)
{
    (void) flags;
    struct peer *peer = &peers[fd];
    size = MIN(peer->end - peer->start, peer->action == TRICKLE && !is_healthy ? 1 : size);
    memcpy(buffer, peer->output + peer->start, size);
    peer->start += size;
    if (peer->action == FLOOD && peer->start == peer->end)
        peer->start = 0;
    peer->ready_time = fake_time + peer->delay;
    return size;
}

int __wrap_ppoll(struct pollfd *entry, nfds_t count, const struct timespec *timeout, const void *mask)
{
    assert(count <= 2 && mask == NULL); /* a watch also waits for kv_store_interrupt */
    int64_t end = fake_time + timeout->tv_sec * 1000 * MILLISECONDS + timeout->tv_nsec;
    struct peer *peer = entry->fd < 0 ? &(struct peer) {0} : &peers[entry->fd];
    if (peer->action == SIGNAL && end > fake_time) {
        peer->action = ANSWER;
        errno = EINTR;
        return -1;
    }
    bool has_input = peer->start < peer->end || peer->action == CLOSE || peer->action == REFUSE;
    bool is_ready = has_input && peer->ready_time <= end;
    fake_time = is_ready ? MAX(fake_time, peer->ready_time) : end;
    entry->revents = is_ready ? entry->events : 0;
    return is_ready;
}

/* Time passes with each look at the clock, so that a busy loop exceeds its timeout, too. */
int __real_clock_gettime(clockid_t clock, struct timespec *time);
int __wrap_clock_gettime(clockid_t clock, struct timespec *time)
{
    if (clock != CLOCK_BOOTTIME)
        return __real_clock_gettime(clock, time);
    fake_time += MILLISECONDS / 100;
    *time = (struct timespec) {fake_time / (1000 * MILLISECONDS), fake_time % (1000 * MILLISECONDS)};
    return 0;
}

ssize_t __wrap_getrandom(void *buffer, size_t size, unsigned flags)
{
    (void) flags;
    memset(buffer, 7, size);
    return size;
}

pid_t __wrap_getpid(void)
{
    return 7; /* libFuzzer copies the operands of comparisons into its inputs */
}

/* Members have any names, which must not reach a name server. */
int __real_getaddrinfo(const char *host, const char *port, const struct addrinfo *, struct addrinfo **);
int __wrap_getaddrinfo(const char *host, const char *port, const struct addrinfo *hints,
                       struct addrinfo **list)
{
    struct addrinfo numeric = *hints;
    numeric.ai_flags |= AI_NUMERICHOST;
    return __real_getaddrinfo(host, port, &numeric, list);
}
