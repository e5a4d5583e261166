/* RPC calls to one node, over a socket with or without TLS. */
#ifndef CONNECTION_H
#define CONNECTION_H

#include "address.h"
#include "codec.h"
#include "socket.h"
#include "tls.h"

enum { LOGIN_MAX = 4096 };
#define DEFAULT_USER "+default" /* the account of a cluster in containers, which needs no TLS */

/* How connections prove their identity, and check that of nodes. */
struct security {
    char user[LOGIN_MAX + 1], password[LOGIN_MAX + 1]; /* empty without an account */
    struct tls_config tls;
};

struct connection {
    /* The caller sets these, and the socket's limits. */
    struct security *security;
    int64_t connect_timeout;
    int64_t poll_end; /* until when the node may hold a long poll; 0 for other calls */

    struct address *address; /* NULL while it is closed */
    struct socket socket;
    struct tls tls;
    uint32_t xid;
    unsigned probe_count;       /* without a reply so far */
    int64_t probe_time;         /* when a long poll is due for its next probe, or 0 */
    int64_t suspended_poll_end; /* of a long poll that is still at the node; otherwise 0 */
    struct opaque_auth credential;
    char credential_body[MAX_AUTH_BYTES], verifier_body[MAX_AUTH_BYTES];
    size_t input_start, input_end;
    char input[4096];

    /* The outcome of the last open or call. */
    struct failure failure;
    bool may_have_executed;
    int64_t lookup_time; /* how long the name server took; the deadline was postponed by this */
};

/*
 * These two return KV_OK, or a code that `failure` explains, and then leave the connection closed.
 * The first connects and logs in, unless the connection already leads to this address and still works.
 *
 * A long poll can also return INTERRUPTED, and is then suspended: the connection stays open, and its next
 * call sends nothing, but goes on waiting for that poll's reply.
 */
int connection_open(struct connection *connection, struct address *address);
int connection_call(struct connection *connection, const struct rpc_call *call, const void *arguments,
                    void **reply);
void connection_close(struct connection *connection);

#endif
