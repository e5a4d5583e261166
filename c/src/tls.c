#include "tls.h"

#include <poll.h>
#include <stdio.h>
#include <sys/stat.h>

#if HAS_TLS
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <openssl/x509v3.h>

static const unsigned char ALPN[] = "\6sunrpc"; /* RFC 9289 §7.2 */

static int read_bio(BIO *bio, char *bytes, int size)
{
    struct tls *tls = BIO_get_data(bio);
    return socket_transfer(tls->socket, POLLIN, bytes, size, tls->failure);
}

static int write_bio(BIO *bio, const char *bytes, int size)
{
    struct tls *tls = BIO_get_data(bio);
    return socket_transfer(tls->socket, POLLOUT, (char *) bytes, size, tls->failure);
}

static long control_bio(BIO *bio, int command, long number, void *pointer)
{
    (void) bio, (void) number, (void) pointer;
    return command == BIO_CTRL_FLUSH;
}

/* Return a number that changes when one of the files does. */
static uint64_t file_stamp(const struct tls_config *config)
{
    const char *paths[] = {config->ca, config->cert, config->key};
    uint64_t stamp = 0;
    struct stat file;
    for (int i = 0; i < 3; i++)
        if (stat(paths[i], &file) == 0)
            stamp = 31 * stamp + file.st_ino + file.st_ctim.tv_sec * SECOND + file.st_ctim.tv_nsec;
    return stamp;
}

/* Take the first error, which is the cause, and leave none for the application's own use of OpenSSL. */
static const char *take_error(int *reason)
{
    if (!OPENSSL_init_crypto(0, NULL))
        return "OpenSSL has shut down; register your exit handler after you first use OpenSSL";
    unsigned long error = ERR_get_error();
    const char *text = ERR_GET_LIB(error) == ERR_LIB_SYS ? strerror(ERR_GET_REASON(error))
                                                         : ERR_reason_error_string(error);
    *reason = ERR_GET_LIB(error) == ERR_LIB_SSL ? ERR_GET_REASON(error) : 0;
    ERR_clear_error();
    return text ? text : "the connection was closed";
}

/* Return the name of the file that cannot be loaded, or NULL. */
static const char *load_files(SSL_CTX *context, const struct tls_config *config)
{
    const char *key = config->key[0] ? config->key : config->cert;
    SSL_CTX_set_default_passwd_cb_userdata(context, (char *) ""); /* instead of asking on the terminal */
    if (config->ca[0] ? !SSL_CTX_load_verify_locations(context, config->ca, NULL)
                      : !SSL_CTX_set_default_verify_paths(context))
        return config->ca;
    if (config->cert[0] && !SSL_CTX_use_certificate_chain_file(context, config->cert))
        return config->cert;
    if (key[0] && !(SSL_CTX_use_PrivateKey_file(context, key, SSL_FILETYPE_PEM) &&
                    SSL_CTX_check_private_key(context)))
        return key;
    return NULL;
}

int tls_load(struct tls_config *config, char problem[TEXT_BYTES])
{
    OPENSSL_init_ssl(OPENSSL_INIT_NO_ATEXIT, NULL); /* exit handlers and destructors may still make calls */
    ERR_clear_error();
    uint64_t stamp = file_stamp(config);
    if (config->method == NULL && (config->method = BIO_meth_new(BIO_TYPE_SOURCE_SINK, "kv"))) {
        BIO_meth_set_read(config->method, read_bio);
        BIO_meth_set_write(config->method, write_bio);
        BIO_meth_set_ctrl(config->method, control_bio);
    }
    SSL_CTX *context = config->method ? SSL_CTX_new(TLS_client_method()) : NULL;
    bool has_memory = context && SSL_CTX_set_min_proto_version(context, TLS1_3_VERSION) &&
                      SSL_CTX_set_alpn_protos(context, ALPN, sizeof ALPN - 1) == 0;
    const char *file = has_memory ? load_files(context, config) : "OpenSSL";
    if (file != NULL) {
        snprintf(problem, TEXT_BYTES, "%.1000s: %s; %s", file, take_error(&(int) {0}), has_memory
                 ? "the files must be PEM, and the key must match the certificate and have no passphrase"
                 : "free some memory, and retry");
        SSL_CTX_free(context);
        return has_memory ? KV_INVALID : KV_NO_MEMORY;
    }
    SSL_CTX_set_verify(context, SSL_VERIFY_PEER, NULL);
    SSL_CTX_free(config->context);
    config->context = context;
    config->file_stamp = stamp;
    return KV_OK;
}

void tls_unload(struct tls_config *config)
{
    SSL_CTX_free(config->context);
    BIO_meth_free(config->method);
}

static bool fail_tls(struct tls *tls)
{
    int reason = 0;
    const char *text = take_error(&reason);
    long verdict = tls->ssl ? SSL_get_verify_result(tls->ssl) : X509_V_OK;
    if (verdict == X509_V_ERR_HOSTNAME_MISMATCH || verdict == X509_V_ERR_IP_ADDRESS_MISMATCH)
        return fail(tls->failure, TLS_FAILED, "cannot trust the node's certificate: %s; its "
                    "subjectAltName must list the node's host or tls_server_name",
                    X509_verify_cert_error_string(verdict));
    if (verdict != X509_V_OK)
        return fail(tls->failure, TLS_FAILED, "cannot trust the node's certificate: %s; check "
                    "tls_ca and tls_server_name, or their KVCTL_ variables",
                    X509_verify_cert_error_string(verdict));
    if (reason > SSL_AD_REASON_OFFSET && reason < SSL_AD_REASON_OFFSET + 256) /* an alert */
        return fail(tls->failure, TLS_FAILED, "the node has ended TLS: %s; check tls_cert and "
                    "tls_key, or their KVCTL_ variables", text);
    return fail(tls->failure, KV_UNAVAILABLE, "TLS has failed: %s", text);
}

bool tls_start(struct tls *tls, struct tls_config *config, const char *host, struct socket *sock,
               struct failure *failure)
{
    /* Certificates get renewed. If the new files don't load, for example halfway, the old ones stay. */
    if (file_stamp(config) != config->file_stamp)
        tls_load(config, failure->text);
    ERR_clear_error();
    tls->socket = sock;
    tls->failure = failure;
    SSL *ssl = tls->ssl = SSL_new(config->context);
    BIO *bio = ssl ? BIO_new(config->method) : NULL;
    if (bio == NULL)
        return fail_tls(tls);
    BIO_set_data(bio, tls);
    BIO_set_init(bio, 1);
    SSL_set_bio(ssl, bio, bio);
    SSL_set_hostflags(ssl, X509_CHECK_FLAG_NEVER_CHECK_SUBJECT | X509_CHECK_FLAG_NO_PARTIAL_WILDCARDS);
    char name[sizeof config->server_name];
    snprintf(name, sizeof name, "%s", config->server_name[0] ? config->server_name : host);
    /* Neither certificates nor SNI have the final dot of an absolute name (RFC 6066 §3). A lone dot stays,
     * because OpenSSL doesn't check an empty name at all. */
    size_t length = strlen(name);
    if (length > 1 && name[length - 1] == '.')
        name[length - 1] = '\0';
    char ip[64] = ""; /* without a zone, as in fe80::1%eth0 */
    sscanf(name, "%63[^%]", ip);
    X509_VERIFY_PARAM *checks = SSL_get0_param(ssl);
    bool expects_name = X509_VERIFY_PARAM_set1_ip_asc(checks, ip) ||
                        (X509_VERIFY_PARAM_set1_host(checks, name, 0) && SSL_set_tlsext_host_name(ssl, name));
    if (!expects_name || SSL_connect(ssl) != 1)
        return fail_tls(tls);
    const unsigned char *protocol;
    unsigned size;
    SSL_get0_alpn_selected(ssl, &protocol, &size);
    return (size == ALPN[0] && memcmp(protocol, ALPN + 1, size) == 0) ||
           fail(tls->failure, KV_BAD_REPLY, "the server's TLS is not for RPC; check the port");
}

int tls_transfer(struct tls *tls, short direction, void *bytes, int size)
{
    ERR_clear_error();
    int count = direction == POLLIN ? SSL_read(tls->ssl, bytes, size) : SSL_write(tls->ssl, bytes, size);
    return count > 0 || fail_tls(tls) ? count : -1;
}

bool tls_has_input(const struct tls *tls)
{
    return tls->ssl != NULL && SSL_has_pending(tls->ssl);
}

/* This sends nothing, because after a fork the socket still serves the parent. */
void tls_end(struct tls *tls)
{
    SSL_free(tls->ssl);
    tls->ssl = NULL;
}

#else /* No store with TLS can be opened, so no connection starts it. */
#pragma GCC diagnostic ignored "-Wunused-parameter"

int tls_load(struct tls_config *config, char problem[TEXT_BYTES])
{
    strcpy(problem, "this library was built without TLS; install OpenSSL's headers, and run: make TLS=1");
    return KV_INVALID;
}

void tls_unload(struct tls_config *config) {}
bool tls_start(struct tls *tls, struct tls_config *config, const char *host, struct socket *sock,
               struct failure *failure) { return false; }
int tls_transfer(struct tls *tls, short direction, void *bytes, int size) { return -1; }
bool tls_has_input(const struct tls *tls) { return false; }
void tls_end(struct tls *tls) {}
#endif
