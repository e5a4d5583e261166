/* The C client of echo.x: `echo_load PORT CALLS SIZE [SERVICE]` prints the seconds that the calls
 * took. SERVICE turns on Kerberos: 1 is krb5, 2 is krb5i, and 3 is krb5p. */
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "echo.h"

#include <rpc/rpcsec_gss.h>

static void
echo(CLIENT *client, blob *data)
{
	blob *result = echo_1(data, client);

	if (result == NULL || result->blob_len != data->blob_len) {
		clnt_perror(client, "echo_load");
		exit(1);
	}
	xdr_free((xdrproc_t) xdr_blob, (char *) result);
}

int
main(int argc, char **argv)
{
	struct sockaddr_in address = { .sin_family = AF_INET };
	struct timespec start, end;
	int fd = RPC_ANYSOCK, enabled = 1;
	CLIENT *client;
	blob data;

	if (argc != 4 && argc != 5) {
		fprintf(stderr, "usage: echo_load PORT CALLS SIZE [SERVICE]\n");
		return 2;
	}
	address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
	address.sin_port = htons((unsigned short) atoi(argv[1]));
	client = clnttcp_create(&address, ECHO_PROG, ECHO_V1, &fd, 0, 0);
	if (client == NULL) {
		clnt_pcreateerror("echo_load");
		return 1;
	}
	/* As clnt_create does. Otherwise a call's last fragment may wait for an acknowledgement. */
	setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &enabled, sizeof enabled);
	if (argc == 5) {
		client->cl_auth = rpc_gss_seccreate(client, "calc@localhost", "kerberos_v5", atoi(argv[4]), NULL, NULL, NULL);
		if (client->cl_auth == NULL) {
			clnt_pcreateerror("echo_load");
			return 1;
		}
	}
	data.blob_len = (u_int) atol(argv[3]);
	data.blob_val = memset(malloc(data.blob_len), 'x', data.blob_len);
	echo(client, &data);
	clock_gettime(CLOCK_MONOTONIC, &start);
	for (long calls = atol(argv[2]); calls > 0; calls--)
		echo(client, &data);
	clock_gettime(CLOCK_MONOTONIC, &end);
	printf("%.6f\n", (double) (end.tv_sec - start.tv_sec) + (double) (end.tv_nsec - start.tv_nsec) * 1e-9);
	/* Otherwise libtirpc's server rejects the next client's login, after krb5i or krb5p. */
	auth_destroy(client->cl_auth);
	return 0;
}
