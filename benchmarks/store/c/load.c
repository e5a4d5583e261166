/*
 * load HOST PORT CONNECTIONS SECONDS REQUEST CODE_OFFSET
 *
 * Sends the ONC RPC calls in the file REQUEST over each connection, one at a time and in turn, and
 * reads the replies. Each call is a record with its mark, and gets a new xid. The connections begin
 * with different calls. After SECONDS, prints one line:
 *
 *     replies rejected seconds p50_us p95_us
 *
 * If a call's header (kv_request_header) has a session, the call also gets the next sequence number,
 * and the lowest one that has no reply yet.
 *
 * A call counts as rejected unless RPC accepted it and the four bytes at CODE_OFFSET of the reply,
 * counted from the record's mark, are zero. A broken connection ends the run with exit code 1.
 */
#include <arpa/inet.h>
#include <errno.h>
#include <netdb.h>
#include <netinet/tcp.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

enum {
    REPLY_MAX = 8 << 20,
    MAX_LATENCY_US = 10 * 1000 * 1000,
    STEP_US = 2,
    REQUESTS_MAX = 1024,
    SESSION = 52, /* offset in a record: after the mark, ten numbers of RPC, and the cluster's id */
    SEQUENCE = SESSION + 16, /* after `session` and `session_opened` */
    LOWEST = SEQUENCE + 8
};

struct request {
    unsigned char *bytes;
    size_t length;
};

struct connection {
    int socket;
    uint32_t xid;
    uint64_t sequence;
    size_t next;
    size_t received;
    uint64_t sent_at;
    unsigned char *reply;
    size_t capacity;
};

static struct request requests[REQUESTS_MAX];
static size_t request_count;
static struct connection *connections;
static int connection_count;
static uint64_t sequence;
static size_t code_offset;
static uint32_t latencies[MAX_LATENCY_US / STEP_US + 1];

static uint64_t now_us(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

static void fail(const char *what)
{
    perror(what);
    exit(1);
}

static unsigned char *read_file(const char *path, size_t *length)
{
    FILE *file = fopen(path, "rb");
    unsigned char *bytes = malloc(REPLY_MAX);
    if (file == NULL)
        fail(path);
    *length = fread(bytes, 1, REPLY_MAX, file);
    fclose(file);
    return bytes;
}

/* Reads one request for each call. */
static void read_requests(const char *path)
{
    size_t left, length;
    unsigned char *bytes = read_file(path, &left);
    while (left > 0 && request_count < REQUESTS_MAX) {
        uint32_t mark;
        memcpy(&mark, bytes, 4);
        length = 4 + (ntohl(mark) & 0x7fffffff);
        requests[request_count++] = (struct request){ bytes, length };
        bytes += length;
        left -= length;
    }
}

static int connect_to(const char *host, const char *port)
{
    struct addrinfo hints = { .ai_socktype = SOCK_STREAM }, *addresses;
    int one = 1;
    if (getaddrinfo(host, port, &hints, &addresses) != 0)
        fail(host);
    for (struct addrinfo *address = addresses; address != NULL; address = address->ai_next) {
        int fd = socket(address->ai_family, SOCK_STREAM, 0);
        if (fd >= 0 && connect(fd, address->ai_addr, address->ai_addrlen) == 0) {
            freeaddrinfo(addresses);
            setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
            return fd;
        }
        close(fd);
    }
    fail("connect");
    return -1;
}

static void put_number(unsigned char *place, uint64_t number)
{
    for (int i = 8; i-- > 0; number >>= 8)
        place[i] = number & 0xff;
}

static void number_change(struct connection *c, unsigned char *call)
{
    uint64_t lowest = c->sequence = ++sequence;
    for (int i = 0; i < connection_count; i++)
        if (connections[i].sequence != 0 && connections[i].sequence < lowest)
            lowest = connections[i].sequence;
    put_number(call + SEQUENCE, c->sequence);
    put_number(call + LOWEST, lowest);
}

static void send_request(struct connection *c)
{
    static const unsigned char none[8];
    uint32_t xid = htonl(++c->xid);
    const struct request *request = &requests[c->next++ % request_count];
    memcpy(request->bytes + 4, &xid, 4);
    if (memcmp(request->bytes + SESSION, none, 8) != 0)
        number_change(c, request->bytes);
    c->sent_at = now_us();
    if (send(c->socket, request->bytes, request->length, 0) != (ssize_t)request->length)
        fail("send");
}

/* Returns whether the reply is complete. */
static int receive(struct connection *c)
{
    uint32_t mark;
    size_t wanted;
    ssize_t count = recv(c->socket, c->reply + c->received, c->capacity - c->received, 0);
    if (count <= 0)
        fail("recv");
    c->received += count;
    if (c->received < 4)
        return 0;
    memcpy(&mark, c->reply, 4);
    wanted = 4 + (ntohl(mark) & 0x7fffffff);
    if (wanted > c->capacity) {
        c->reply = realloc(c->reply, wanted);
        c->capacity = wanted;
    }
    return c->received >= wanted;
}

static int is_rejected(const struct connection *c)
{
    uint32_t accepted, code, xid;
    memcpy(&xid, c->reply + 4, 4);
    memcpy(&accepted, c->reply + 24, 4);
    if (c->received < code_offset + 4)
        return 1;
    memcpy(&code, c->reply + code_offset, 4);
    return ntohl(xid) != c->xid || accepted != 0 || code != 0;
}

static uint64_t percentile(uint64_t replies, double share)
{
    uint64_t count = 0, wanted = (uint64_t)(replies * share);
    for (size_t step = 0; step <= MAX_LATENCY_US / STEP_US; step++)
        if ((count += latencies[step]) > wanted)
            return step * STEP_US;
    return MAX_LATENCY_US;
}

int main(int argc, char **argv)
{
    if (argc != 7) {
        fprintf(stderr, "usage: load HOST PORT CONNECTIONS SECONDS REQUEST CODE_OFFSET\n");
        return 2;
    }
    int count = atoi(argv[3]), poll = epoll_create1(0);
    uint64_t replies = 0, rejections = 0, start, end;
    struct epoll_event events[256];
    connection_count = count;
    connections = calloc(count, sizeof *connections);
    read_requests(argv[5]);
    code_offset = atoi(argv[6]);
    for (int i = 0; i < count; i++) {
        struct epoll_event event = { .events = EPOLLIN, .data.ptr = &connections[i] };
        connections[i].socket = connect_to(argv[1], argv[2]);
        connections[i].next = i * request_count / count;
        connections[i].capacity = 64 << 10;
        connections[i].reply = malloc(connections[i].capacity);
        epoll_ctl(poll, EPOLL_CTL_ADD, connections[i].socket, &event);
    }
    start = now_us();
    end = start + (uint64_t)(atof(argv[4]) * 1e6);
    for (int i = 0; i < count; i++)
        send_request(&connections[i]);
    while (now_us() < end) {
        int ready = epoll_wait(poll, events, 256, 100);
        for (int i = 0; i < ready; i++) {
            struct connection *c = events[i].data.ptr;
            if (!receive(c))
                continue;
            uint64_t latency = now_us() - c->sent_at;
            latencies[(latency < MAX_LATENCY_US ? latency : MAX_LATENCY_US) / STEP_US]++;
            replies++;
            rejections += is_rejected(c);
            c->received = 0;
            send_request(c);
        }
    }
    printf("%llu %llu %.6f %llu %llu\n", (unsigned long long)replies,
           (unsigned long long)rejections, (now_us() - start) / 1e6,
           (unsigned long long)percentile(replies, 0.5),
           (unsigned long long)percentile(replies, 0.95));
    return 0;
}
