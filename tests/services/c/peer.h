/* What the C peers share: loopback sockets, error handling, and the constants of RFC 9289. */

#ifndef PEER_H
#define PEER_H

#include <arpa/inet.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>

/* A client asks for TLS by calling procedure 0 with this flavor. */
#define TLS_PROBE_FLAVOR 7

/* A server agrees by replying with this verifier. */
#define STARTTLS "STARTTLS"
#define STARTTLS_LENGTH (sizeof STARTTLS - 1)

static inline _Noreturn void fail(const char *message)
{
    fprintf(stderr, "%s\n", message);
    exit(1);
}

static inline _Noreturn void fail_with_errno(const char *subject)
{
    perror(subject);
    exit(1);
}

static inline struct sockaddr_in loopback_address(const char *port)
{
    return (struct sockaddr_in) {
        .sin_family = AF_INET,
        .sin_port = htons(atoi(port)),
        .sin_addr.s_addr = htonl(INADDR_LOOPBACK),
    };
}

/* Returns a server's socket on 127.0.0.1. `type` is SOCK_STREAM or SOCK_DGRAM. */
static inline int open_listener(int type, const char *port)
{
    struct sockaddr_in address = loopback_address(port);
    int listener = socket(AF_INET, type, 0);
    int enabled = 1;
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &enabled, sizeof enabled);
    if (bind(listener, (struct sockaddr *) &address, sizeof address) != 0)
        fail_with_errno("bind");
    if (type == SOCK_STREAM && listen(listener, SOMAXCONN) != 0)
        fail_with_errno("listen");
    return listener;
}

/* Prints the line that a test waits for before it connects. */
static inline void report_ready(void)
{
    puts("ready");
    fflush(stdout);
}

#endif
