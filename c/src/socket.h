/*
 * A socket with timeouts. libtirpc's clients don't suit a library: they raise SIGPIPE, block all signals
 * while they wait, and take global locks, on which a forked child can hang.
 */
#ifndef SOCKET_H
#define SOCKET_H

#include <sys/socket.h>

#include "failure.h"
#include "interruption.h"

/* The time for a call. */
struct limits {
    int64_t silence_timeout; /* starts again whenever data flows, but only until the deadline */
    int64_t deadline;
    struct interruption *interruption; /* NULL unless the call is a watch */
};

struct socket {
    int fd;
    ino_t inode;
    uint64_t process; /* that opened it; 0 while it is closed */
    struct limits limits;
    int64_t stall_time; /* when we give up unless data flows */
    int undelivered;    /* the bytes of a large call that had not left this host at the last check */
    int late_reads;     /* after the deadline, when we no longer wait for data */
};

/* Connect to one socket address. Return 0 or an errno. */
int socket_open(struct socket *sock, const void *peer, socklen_t size, int64_t deadline);
void socket_close(struct socket *sock);

/* Start the silence timeout for a call of `size` bytes, which is about to be sent. */
void socket_begin_call(struct socket *sock, size_t size);

/* Receive (POLLIN) or send (POLLOUT) at least one byte. Return how many, or -1 after a failure. */
int socket_transfer(struct socket *sock, short direction, void *bytes, int size, struct failure *failure);

#endif
