/*
 * A proxy that adds RPC-with-TLS (RFC 9289) to a C client or server, using OpenSSL:
 *
 *     tls_proxy client|server PORT TARGET_PORT CERTIFICATE KEY CA
 *
 *     client:    C client --plain--> PORT, proxy ---TLS---> TARGET_PORT, any server
 *     server:  any client ---TLS---> PORT, proxy --plain--> TARGET_PORT, C server
 *
 * The C program sends or answers the probe itself. The proxy passes the probe and its reply on, and
 * then starts TLS 1.3, in which both sides must present a certificate.
 */

#include <poll.h>
#include <signal.h>
#include <stdbool.h>
#include <stdint.h>
#include <string.h>
#include <unistd.h>

#include <openssl/err.h>
#include <openssl/ssl.h>

#include "peer.h"

#define LAST_FRAGMENT 0x80000000u

/* A list of ALPN protocols, in which each name follows its length. */
static const unsigned char ALPN[] = "\6sunrpc";
#define ALPN_LENGTH (sizeof ALPN - 1)

static _Noreturn void fail_with_openssl_errors(const char *message)
{
    ERR_print_errors_fp(stderr);
    fail(message);
}

static int select_protocol(SSL *tls, const unsigned char **choice, unsigned char *choice_length,
                           const unsigned char *offer, unsigned offer_length, void *argument)
{
    (void) tls;
    (void) argument;
    int status = SSL_select_next_proto((unsigned char **) choice, choice_length,
                                       ALPN, ALPN_LENGTH, offer, offer_length);
    return status == OPENSSL_NPN_NEGOTIATED ? SSL_TLSEXT_ERR_OK : SSL_TLSEXT_ERR_ALERT_FATAL;
}

static SSL_CTX *create_context(const char *certificate, const char *key, const char *ca)
{
    SSL_CTX *context = SSL_CTX_new(TLS_method());
    if (SSL_CTX_use_certificate_chain_file(context, certificate) != 1
        || SSL_CTX_use_PrivateKey_file(context, key, SSL_FILETYPE_PEM) != 1
        || SSL_CTX_load_verify_locations(context, ca, NULL) != 1)
        fail_with_openssl_errors("cannot load the certificates and the key");
    SSL_CTX_set_min_proto_version(context, TLS1_3_VERSION);
    SSL_CTX_set_verify(context, SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT, NULL);
    SSL_CTX_set_alpn_protos(context, ALPN, ALPN_LENGTH);        /* as a client */
    SSL_CTX_set_alpn_select_cb(context, select_protocol, NULL); /* as a server */
    /* A session ticket makes the socket readable without data, so SSL_read must not wait for any. */
    SSL_CTX_clear_mode(context, SSL_MODE_AUTO_RETRY);
    return context;
}

static int connect_to(const char *port)
{
    struct sockaddr_in address = loopback_address(port);
    int sock = socket(AF_INET, SOCK_STREAM, 0);
    if (connect(sock, (struct sockaddr *) &address, sizeof address) != 0)
        fail_with_errno("connect");
    return sock;
}

/* Copies the probe or its reply, each of which is a single short fragment. */
static void forward_record(int source, int destination)
{
    struct {
        uint32_t mark;
        char body[256];
    } record;
    if (recv(source, &record.mark, sizeof record.mark, MSG_WAITALL) != sizeof record.mark)
        fail("the connection was closed before TLS started");
    size_t length = ntohl(record.mark) & ~LAST_FRAGMENT;
    if (length > sizeof record.body
        || recv(source, record.body, length, MSG_WAITALL) != (ssize_t) length)
        fail("expected the TLS probe or its reply");
    if (send(destination, &record, sizeof record.mark + length, 0) < 0)
        fail_with_errno("send");
}

static SSL *start_tls(SSL_CTX *context, int sock, bool is_server)
{
    SSL *tls = SSL_new(context);
    SSL_set_fd(tls, sock);
    if (!is_server) {
        SSL_set1_host(tls, "localhost");
        SSL_set_tlsext_host_name(tls, "localhost");
    }
    if ((is_server ? SSL_accept(tls) : SSL_connect(tls)) != 1)
        fail_with_openssl_errors("the TLS handshake failed");

    const unsigned char *protocol;
    unsigned protocol_length;
    SSL_get0_alpn_selected(tls, &protocol, &protocol_length);
    if (protocol_length == 0)
        fail("the peer did not negotiate the ALPN protocol sunrpc");
    return tls;
}

/* Copies data in both directions, until either side closes its connection. */
static void relay(SSL *tls, int plain_socket)
{
    enum { ENCRYPTED, PLAIN };
    struct pollfd sockets[] = {
        [ENCRYPTED] = {.fd = SSL_get_fd(tls), .events = POLLIN},
        [PLAIN] = {.fd = plain_socket, .events = POLLIN},
    };
    /* A whole TLS record fits, so OpenSSL never holds back data that poll can't see. */
    char buffer[SSL3_RT_MAX_PLAIN_LENGTH];

    while (poll(sockets, 2, -1) > 0) {
        if (sockets[ENCRYPTED].revents) {
            int length = SSL_read(tls, buffer, sizeof buffer);
            if (SSL_get_error(tls, length) == SSL_ERROR_WANT_READ)
                continue;
            if (length <= 0 || send(plain_socket, buffer, length, 0) != length)
                break;
        }
        if (sockets[PLAIN].revents) {
            int length = recv(plain_socket, buffer, sizeof buffer, 0);
            if (length <= 0 || SSL_write(tls, buffer, length) != length)
                break;
        }
    }
    SSL_shutdown(tls);
}

int main(int argc, char **argv)
{
    if (argc != 7)
        fail("usage: tls_proxy client|server PORT TARGET_PORT CERTIFICATE KEY CA");
    bool is_server = strcmp(argv[1], "server") == 0;
    SSL_CTX *context = create_context(argv[4], argv[5], argv[6]);
    int listener = open_listener(SOCK_STREAM, argv[2]);
    signal(SIGPIPE, SIG_IGN);
    report_ready();

    /* The tests need only one connection at a time. */
    for (;;) {
        int client = accept(listener, NULL, NULL);
        if (client < 0)
            fail_with_errno("accept");
        int server = connect_to(argv[3]);
        forward_record(client, server);
        forward_record(server, client);

        SSL *tls = start_tls(context, is_server ? client : server, is_server);
        relay(tls, is_server ? server : client);
        SSL_free(tls);
        close(client);
        close(server);
    }
}
