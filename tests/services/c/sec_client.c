/*
 * A libtirpc client that calls each procedure of sec.x on 127.0.0.1, and prints the results:
 *
 *     sec_client PORT tcp|udp krb5|krb5i|krb5p SERVICE@HOST
 *     sec_client PORT tcp tls
 *
 * libtirpc has no TLS, so the second form only sends the probe, and leaves the rest to tls_proxy.
 */

#include <string.h>

#include <rpc/rpc.h>
#include <rpc/rpcsec_gss.h>

#include "peer.h"
#include "sec.h"

/* Not a multiple of four, so that checksums and encryption must cover XDR's padding. */
#define ECHO_LENGTH 5001

static const struct timeval TIMEOUT = {.tv_sec = 25};
static const struct timeval UDP_RETRY_INTERVAL = {.tv_sec = 2};

static CLIENT *open_client(const char *port, const char *transport)
{
    struct sockaddr_in address = loopback_address(port);
    int sock = RPC_ANYSOCK;
    CLIENT *client = strcmp(transport, "udp") == 0
        ? clntudp_create(&address, SECPROG, SECVERS, UDP_RETRY_INTERVAL, &sock)
        : clnttcp_create(&address, SECPROG, SECVERS, &sock, 0, 0);
    if (client == NULL)
        fail(clnt_spcreateerror(port));
    return client;
}

static int marshal_probe(AUTH *auth, XDR *stream)
{
    return xdr_opaque_auth(stream, &auth->ah_cred) && xdr_opaque_auth(stream, &auth->ah_verf);
}

static int is_starttls(AUTH *auth, struct opaque_auth *verifier)
{
    (void) auth;
    return verifier->oa_flavor == AUTH_NONE && verifier->oa_length == STARTTLS_LENGTH
        && memcmp(verifier->oa_base, STARTTLS, STARTTLS_LENGTH) == 0;
}

/* The probe is like AUTH_NONE, except for its flavor and the verifier that it expects. */
static void request_tls(CLIENT *client)
{
    AUTH *auth_none = client->cl_auth;
    struct auth_ops operations = *auth_none->ah_ops;
    operations.ah_marshal = marshal_probe;
    operations.ah_validate = is_starttls;
    AUTH probe = {.ah_cred.oa_flavor = TLS_PROBE_FLAVOR, .ah_ops = &operations};

    client->cl_auth = &probe;
    xdrproc_t no_data = (xdrproc_t) xdr_void;
    if (clnt_call(client, NULLPROC, no_data, NULL, no_data, NULL, TIMEOUT) != RPC_SUCCESS)
        fail(clnt_sperror(client, "TLS probe"));
    client->cl_auth = auth_none;
}

static rpc_gss_service_t parse_protection(const char *name)
{
    if (strcmp(name, "krb5") == 0)
        return rpcsec_gss_svc_none;
    if (strcmp(name, "krb5i") == 0)
        return rpcsec_gss_svc_integrity;
    if (strcmp(name, "krb5p") == 0)
        return rpcsec_gss_svc_privacy;
    fail("unknown protection; use krb5, krb5i or krb5p");
}

static void use_kerberos(CLIENT *client, rpc_gss_service_t protection, char *service)
{
    rpc_gss_options_ret_t status = {0};
    AUTH *auth = rpc_gss_seccreate(client, service, "kerberos_v5", protection, NULL, NULL, &status);
    if (auth == NULL) {
        fprintf(stderr, "GSS status: major %x, minor %x\n", status.major_status, status.minor_status);
        fail(clnt_spcreateerror(service));
    }
    client->cl_auth = auth;
}

static void call_procedures(CLIENT *client)
{
    int *sum = add_1(&(pair) {40, 2}, client);
    if (sum == NULL)
        fail(clnt_sperror(client, "ADD"));

    char bytes[ECHO_LENGTH];
    memset(bytes, 'x', sizeof bytes);
    payload *echo = echo_1(&(payload) {sizeof bytes, bytes}, client);
    if (echo == NULL)
        fail(clnt_sperror(client, "ECHO"));
    if (echo->payload_len != sizeof bytes || memcmp(echo->payload_val, bytes, sizeof bytes) != 0)
        fail("ECHO: the result differs from the argument");

    who *caller = whoami_1(NULL, client);
    if (caller == NULL)
        fail(clnt_sperror(client, "WHOAMI"));

    printf("40+2=%d echo=%u principal=%s flavor=%d\n",
           *sum, echo->payload_len, caller->principal, caller->flavor);
}

int main(int argc, char **argv)
{
    int is_tls = argc == 4 && strcmp(argv[3], "tls") == 0;
    if (!is_tls && argc != 5)
        fail("usage: sec_client PORT tcp|udp (tls | krb5|krb5i|krb5p SERVICE@HOST)");

    CLIENT *client = open_client(argv[1], argv[2]);
    if (is_tls)
        request_tls(client);
    else
        use_kerberos(client, parse_protection(argv[3]), argv[4]);
    call_procedures(client);

    auth_destroy(client->cl_auth); /* with Kerberos, this sends RPCSEC_GSS_DESTROY */
    clnt_destroy(client);
    return 0;
}
