/*
 * A libtirpc server of sec.x on 127.0.0.1, over TCP and UDP:
 *
 *     sec_server PORT SERVICE@HOST    accepts Kerberos, with this service's key from the keytab
 *     sec_server PORT tls             answers the TLS probe, and leaves the rest to tls_proxy
 */

#include <string.h>

#include <rpc/rpc.h>
#include <rpc/rpcsec_gss.h>
#include <rpc/svc_auth_gss.h>
#include <rpc/svc_mt.h>

#include "peer.h"
#include "sec.h"

/* rpcgen generates this dispatcher, but doesn't declare it. */
void secprog_1(struct svc_req *request, SVCXPRT *transport);

int *add_1_svc(pair *operands, struct svc_req *request)
{
    (void) request;
    static int sum;
    sum = operands->a + operands->b;
    return &sum;
}

payload *echo_1_svc(payload *argument, struct svc_req *request)
{
    (void) request;
    return argument;
}

who *whoami_1_svc(void *argument, struct svc_req *request)
{
    (void) argument;
    static who caller;
    caller = (who) {.principal = "", .flavor = request->rq_cred.oa_flavor};

    rpc_gss_rawcred_t *credential;
    if (caller.flavor == RPCSEC_GSS && rpc_gss_getcred(request, &credential, NULL, NULL)) {
        caller.service = credential->service;
        /* In libtirpc 1.3.3, credential->client_principal is garbage. */
        char *principal = svcauth_gss_get_principal(&SVC_XP_AUTH(request->rq_xprt));
        if (principal != NULL)
            caller.principal = principal;
    }
    return &caller;
}

static enum auth_stat accept_tls_probe(struct svc_req *request, struct rpc_msg *message)
{
    (void) message;
    if (request->rq_proc != NULLPROC)
        return AUTH_BADCRED;
    request->rq_xprt->xp_verf = (struct opaque_auth) {AUTH_NONE, STARTTLS, STARTTLS_LENGTH};
    return AUTH_OK;
}

static void register_program(SVCXPRT *transport)
{
    /* Protocol 0 keeps the program out of rpcbind. */
    if (transport == NULL || !svc_register(transport, SECPROG, SECVERS, secprog_1, 0))
        fail("cannot register the program");
}

int main(int argc, char **argv)
{
    if (argc != 3)
        fail("usage: sec_server PORT SERVICE@HOST|tls");

    if (strcmp(argv[2], "tls") == 0)
        svc_auth_reg(TLS_PROBE_FLAVOR, accept_tls_probe);
    else if (!rpc_gss_set_svc_name(argv[2], "kerberos_v5", 0, SECPROG, SECVERS))
        fail("cannot act as this Kerberos service; check $KRB5_KTNAME");

    register_program(svc_vc_create(open_listener(SOCK_STREAM, argv[1]), 0, 0));
    register_program(svc_dg_create(open_listener(SOCK_DGRAM, argv[1]), 0, 0));
    report_ready();
    svc_run();
    return 1;
}
