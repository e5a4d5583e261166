/* TLS 1.3 through OpenSSL, on top of socket_transfer, which has timeouts and raises no SIGPIPE. */
#ifndef TLS_H
#define TLS_H

#include <limits.h>

#include "socket.h"

/* What all connections of a store share. An unset text is empty. */
struct tls_config {
    char ca[PATH_MAX], cert[PATH_MAX], key[PATH_MAX], server_name[256];
    struct ssl_ctx_st *context; /* NULL without TLS */
    struct bio_method_st *method;
    uint64_t file_stamp; /* of the files in `context` */
};

/* TLS on one socket. OpenSSL points to this struct, so it must not move. */
struct tls {
    struct ssl_st *ssl; /* NULL unless it has started */
    struct socket *socket;
    struct failure *failure;
};

/* Load the files of `config`. Return KV_OK, or a code that `problem` explains. */
int tls_load(struct tls_config *config, char problem[TEXT_BYTES]);
void tls_unload(struct tls_config *config);

/* Shake hands with `host`. Call tls_end even if this fails; until then, TLS uses `sock` and `failure`. */
bool tls_start(struct tls *tls, struct tls_config *config, const char *host, struct socket *sock,
               struct failure *failure);
void tls_end(struct tls *tls);

/* Do as socket_transfer, with encryption. */
int tls_transfer(struct tls *tls, short direction, void *bytes, int size);
bool tls_has_input(const struct tls *tls);

#endif
