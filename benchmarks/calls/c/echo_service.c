/* The service of echo.x, for direct_server.c. */
#include <stdlib.h>

#include "echo.h"
#include "endpoint.h"

#include <rpc/rpcsec_gss.h>

void echo_prog_1(struct svc_req *, SVCXPRT *);

const struct service services[] = {
	{ .program = ECHO_PROG, .version = ECHO_V1, .dispatch = echo_prog_1 },
	{ .dispatch = NULL },
};

/* Accepts Kerberos if KRB5_KTNAME names a keytab. */
__attribute__((constructor)) static void
accept_kerberos(void)
{
	if (getenv("KRB5_KTNAME") != NULL)
		rpc_gss_set_svc_name("calc@localhost", "kerberos_v5", 0, ECHO_PROG, ECHO_V1);
}

blob *
echo_1_svc(blob *data, struct svc_req *request)
{
	return data;
}
