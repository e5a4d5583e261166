/* A client that prints the board's notice, after posting a new one if you pass a text. */

#include <arpa/inet.h>
#include <stdio.h>
#include <stdlib.h>

#include "board.h"

int main(int argc, char **argv)
{
    if ((argc != 2 && argc != 3) || atoi(argv[1]) < 1 || atoi(argv[1]) > 65535) {
        fprintf(stderr, "usage: client PORT [TEXT]\n");
        return 2;
    }

    /* With a port in the address, libtirpc does not ask rpcbind. */
    struct sockaddr_in address = {
        .sin_family = AF_INET,
        .sin_port = htons(atoi(argv[1])),
        .sin_addr.s_addr = htonl(INADDR_LOOPBACK),
    };
    int descriptor = RPC_ANYSOCK;
    CLIENT *client = clnttcp_create(&address, BOARD_PROG, BOARD_V1, &descriptor, 0, 0);
    if (client == NULL) {
        clnt_pcreateerror("client");
        return 1;
    }

    /* Send the user and the groups of this process. The default is AUTH_NONE. */
    client->cl_auth = authunix_create_default();
    if (client->cl_auth == NULL) {
        clnt_pcreateerror("client");
        return 1;
    }

    if (argc == 3 && post_notice_1(&argv[2], client) == NULL) {
        clnt_perror(client, "client");
        return 1;
    }
    notice *latest = read_notice_1(NULL, client);
    if (latest == NULL) {
        clnt_perror(client, "client");
        return 1;
    }
    printf("user %u: %s\n", latest->author, latest->text);

    auth_destroy(client->cl_auth);
    clnt_destroy(client);
    return 0;
}
