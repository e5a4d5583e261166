/* RPC calls to one node: address.c, connection.c, and below that socket.c, tls.c and codec.c. */
#ifndef CONNECTION_H
#define CONNECTION_H

#include <limits.h>
#include <netinet/in.h>
#include <stdlib.h>

#include "interruption.h"
#include "kv.h"

#pragma GCC visibility push(default) /* only these functions are exported */
#include "kv_store_call.h"
#pragma GCC visibility pop

#define CODEC(function) ((xdrproc_t) (void (*)(void)) (function))

/* Codes that stay inside the library. */
enum {
    INTERRUPTED = -100, /* a watch has ended early */
    TLS_FAILED          /* KV_DENIED, but only for this node */
};
enum { TEXT_BYTES = KV_TEXT_MAX + 512, LOGIN_MAX = 4096 };

struct address {
    char text[272];           /* as the application or a node wrote it */
    char host[256], port[8];  /* a host that begins with a slash is a Unix socket */
    struct sockaddr_in6 peer; /* the host's IPv4 or IPv6 address that was tried last */
    bool has_peer_failed;     /* if so, the next connection begins with the host's next address */
    size_t peer_count;        /* the number of nodes that the host may stand for */
};

bool address_parse(struct address *address, const char *text, size_t size);
bool address_is_local(const struct address *address);

/* Put the host's addresses into `peers` in the order to try. Return how many, or -1 without memory. */
ssize_t address_resolve(struct address *address, struct sockaddr_in6 peers[KV_NODES_MAX]);

/* How connections prove their identity, and check that of nodes. An unset text is empty. */
struct security {
    char user[LOGIN_MAX + 1], password[LOGIN_MAX + 1];
    char ca[PATH_MAX], cert[PATH_MAX], key[PATH_MAX], server_name[256];
    struct ssl_ctx_st *context; /* NULL without TLS */
    struct bio_method_st *method;
    uint64_t file_stamp; /* of the files in `context` */
};

/* The time for a call. */
struct limits {
    int64_t connect_timeout;
    int64_t silence_timeout; /* starts again whenever data flows, but only until the deadline */
    int64_t deadline;
    int64_t poll_end; /* until when the node may hold a long poll; 0 for other calls */
    struct interruption *interruption; /* NULL unless the call is a watch */
};

struct connection {
    struct address *address; /* NULL while it is closed */
    struct security *security;
    struct limits limits;
    int fd;
    ino_t inode;      /* of the socket */
    uint64_t process; /* that opened the socket */
    struct ssl_st *tls;
    int64_t stall_time; /* when we give up unless data flows */
    int undelivered;    /* the bytes of a large call that had not left this host at the last check */
    int late_reads;     /* after the deadline, when we no longer wait for data */
    uint32_t xid;
    unsigned probe_count;       /* without a reply so far */
    int64_t probe_time;         /* when a long poll is due for its next probe, or 0 */
    int64_t suspended_poll_end; /* of a long poll that is still at the node; otherwise 0 */
    struct opaque_auth credential;
    char credential_body[MAX_AUTH_BYTES], verifier_body[MAX_AUTH_BYTES];
    size_t input_start, input_end;
    char input[4096];

    /* The outcome of the last open or call. */
    int code;
    bool may_have_executed;
    int64_t lookup_time; /* how long the name server took; the deadline was postponed by this */
    char problem[TEXT_BYTES];
};

struct rpc_call {
    unsigned program, version, procedure;
    xdrproc_t encode, decode;
    size_t arguments_size, reply_size; /* of the structs */
};

/*
 * These two return KV_OK, or a code that `problem` explains, and then leave the connection closed.
 * The first connects and logs in, unless the connection already leads to this address and still works.
 *
 * A long poll can also return INTERRUPTED, and is then suspended: the connection stays open, and its next
 * call sends nothing, but goes on waiting for that poll's reply.
 */
int connection_open(struct connection *connection, struct address *address);
int connection_call(struct connection *connection, const struct rpc_call *call, const void *arguments,
                    void **reply);

/* Record why the open or the call has failed, unless a lower layer already has. Return false. */
bool connection_fail(struct connection *connection, int code, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

/* Connect to one socket address. Return 0 or an errno. */
int socket_open(struct connection *connection, const void *peer, socklen_t size, int64_t deadline);
void socket_close(struct connection *connection);

/* Receive (POLLIN) or send (POLLOUT) at least one byte, below TLS. Return how many, or -1. */
int socket_transfer(struct connection *connection, short direction, void *bytes, int size);
bool socket_read(struct connection *connection, void *bytes, size_t size);
bool socket_write(struct connection *connection, void *bytes, size_t size);

/* Load the files of `security`. Return KV_OK, or a code that `problem` explains. */
int tls_load(struct security *security, char problem[TEXT_BYTES]);
void tls_unload(struct security *security);
bool tls_start(struct connection *connection, const char *host);
int tls_transfer(struct connection *connection, short direction, void *bytes, int size);
bool tls_has_input(const struct connection *connection);
void tls_end(struct connection *connection);

/* Decode a string of at most KV_NAME_MAX bytes into a zeroed array that has room for a NUL as well. */
bool_t decode_name(XDR *stream, char *name);

/* Decode the rest of a record of `size` bytes into one block. Return KV_OK, or the reason why not. */
int decode_reply(XDR *stream, size_t size, const struct rpc_call *call, void **reply);

/* Every reply begins like this one: a header, a code and, for most codes but KV_OK, a kv_error. */
typedef kv_compact_reply any_reply;

#endif
