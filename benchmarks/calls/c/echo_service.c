/* The service of echo.x, for direct_server.c. */
#include "echo.h"
#include "endpoint.h"

void echo_prog_1(struct svc_req *, SVCXPRT *);

const struct service services[] = {
	{ .program = ECHO_PROG, .version = ECHO_V1, .dispatch = echo_prog_1 },
	{ .dispatch = NULL },
};

blob *
echo_1_svc(blob *data, struct svc_req *request)
{
	return data;
}
