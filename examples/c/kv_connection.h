/* The connection to one node, for kv_store.c and kv_cache.c. Applications don't include this file. */
#ifndef KV_CONNECTION_H
#define KV_CONNECTION_H

#include <stdbool.h>
#include <stdint.h>
#include <sys/socket.h>
#include <sys/types.h>
#include <time.h>

#include "kv.h"

static const int64_t MILLISECOND = 1000000, SECOND = 1000000000; /* all times are nanoseconds */

static inline int64_t now(void)
{
    struct timespec time;
    clock_gettime(CLOCK_BOOTTIME, &time);
    return time.tv_sec * SECOND + time.tv_nsec;
}

struct kv_connection {
    char address[272];       /* as the application wrote it */
    char host[256], port[8]; /* a host that begins with a slash is a Unix socket */
    char problem[256];       /* why the last call failed */
    struct sockaddr_storage peer, next_peer; /* the host's address in use, and its family's next */
    bool is_open;
    int fd, error;    /* the errno of a failed read or write */
    ino_t inode;      /* of the socket */
    uint64_t process; /* that opened the socket */
    uint32_t xid;
    XDR stream;
    AUTH *credential;
    int64_t deadline, timeout, max_deadline; /* of the current call */
};

struct kv_call {
    unsigned procedure;
    xdrproc_t encode, decode;
    void *arguments, *reply; /* the reply must be zeroed, or hold that of an earlier call */
    size_t reply_size;
    int64_t timeout;      /* to connect and to get a reply */
    int64_t max_deadline; /* until then, the timeout starts again whenever data flows */
};

enum kv_call_status {
    KV_CALL_REPLIED,
    KV_CALL_NOT_DELIVERED, /* there was no connection, or the server is not a node */
    KV_CALL_DENIED,        /* the node has rejected our credential */
    KV_CALL_UNSUPPORTED,   /* the node doesn't know the procedure, or cannot decode the arguments */
    KV_CALL_TIMED_OUT,     /* after these two, the call may have been executed */
    KV_CALL_BROKEN,
};

/* Set the address of a zeroed connection, without connecting. Return whether it is valid. */
bool kv_connection_init(struct kv_connection *connection, const char *address, size_t size);

/* Connect if needed, and send a call once. A failure sets `problem`, and zeroes the reply. */
enum kv_call_status kv_connection_call(struct kv_connection *connection, const struct kv_call *call);

void kv_connection_close(struct kv_connection *connection);

/* Leave a node that has failed for the host's next address, if it has several. */
void kv_connection_move_on(struct kv_connection *connection);

/* Return whether another node, or the same one later, may serve a call that failed with this code. */
bool kv_is_transient(int code);

/* Return a number that differs from that of this process's ancestors, and is never 0. */
uint64_t kv_process_identity(void);

/* Sleep for this long, even if signals arrive. */
void kv_sleep(int64_t duration);

#endif
