/*
 * A client and a server of sec.x's ADD with glibc's AUTH_DH, since libtirpc has only stubs for it:
 *
 *     dh_peer netname                                  prints the netname of this process
 *     dh_peer server PORT SECRET_KEY                   prints the netname of each caller
 *     dh_peer client PORT SECRET_KEY SERVER_NETNAME    prints the results of three calls
 *
 * The protocol is all glibc's. This program only stands in for the keyserv daemon, which holds the
 * secret key, and nss_dhtest.c supplies the public keys. Keys are hexadecimal.
 */

#include <nss.h>
#include <string.h>

#include <openssl/bn.h>
#include <openssl/rand.h>

#include "glibc_sunrpc.h"
#include "peer.h"

enum { SECPROG = 0x20004444, SECVERS = 1, ADD = 1 };

#define MODULUS "d4a0ba0250b6fd2ec626e7efd637df76c716e22d0944b88b"
#define MODULUS_BYTES 24
#define WINDOW_SECONDS 60

static const struct timeval TIMEOUT = {.tv_sec = 25};

static const char *secret_key;

struct pair {
    int a, b;
};

static int xdr_pair(XDR *stream, void *value)
{
    struct pair *pair = value;
    return xdr_int(stream, &pair->a) && xdr_int(stream, &pair->b);
}

static BIGNUM *parse_number(BN_CTX *context, const char *digits)
{
    BIGNUM *number = BN_CTX_get(context);
    if (!BN_hex2bn(&number, digits))
        fail("a key is not hexadecimal");
    return number;
}

/* Returns the DES key that we share with the owner of a public key (RFC 2695, section 2.5). */
static des_block derive_common_key(const char *public_key)
{
    BN_CTX *context = BN_CTX_new();
    BN_CTX_start(context);
    BIGNUM *power = BN_CTX_get(context);
    BN_mod_exp(power, parse_number(context, public_key), parse_number(context, secret_key),
               parse_number(context, MODULUS), context);
    unsigned char bytes[MODULUS_BYTES];
    BN_bn2lebinpad(power, bytes, sizeof bytes);
    BN_CTX_end(context);
    BN_CTX_free(context);

    /* The middle eight bytes, least significant first. No real keyserv has confirmed this order. */
    des_block key;
    memcpy(key.bytes, bytes + (sizeof bytes - sizeof key) / 2, sizeof key);
    des_setparity(key.bytes);
    return key;
}

static cryptkeyres *apply_common_key(const cryptkeyarg2 *request, u_int mode)
{
    static cryptkeyres result;
    des_block common_key = derive_common_key(request->remotekey.n_bytes);
    result.deskey = request->deskey;
    ecb_crypt(common_key.bytes, result.deskey.bytes, sizeof result.deskey, mode);
    return &result;
}

static cryptkeyres *encrypt_conversation_key(uid_t uid, cryptkeyarg2 *request)
{
    (void) uid;
    return apply_common_key(request, DES_ENCRYPT);
}

static cryptkeyres *decrypt_conversation_key(uid_t uid, cryptkeyarg2 *request)
{
    (void) uid;
    return apply_common_key(request, DES_DECRYPT);
}

/* Makes glibc work without keyserv and /etc/publickey. */
static void install_keys(const char *secret)
{
    secret_key = secret;
    __key_encryptsession_pk_LOCAL = encrypt_conversation_key;
    __key_decryptsession_pk_LOCAL = decrypt_conversation_key;
    __nss_configure_lookup("publickey", "dhtest");
}

static void dispatch(struct svc_req *request, SVCXPRT *transport)
{
    struct pair operands;
    if (request->rq_proc == NULLPROC) {
        svc_sendreply(transport, xdr_void, NULL);
    } else if (request->rq_cred.oa_flavor != AUTH_DES) {
        svcerr_weakauth(transport);
    } else if (request->rq_proc != ADD) {
        svcerr_noproc(transport);
    } else if (!transport->xp_ops->xp_getargs(transport, xdr_pair, &operands)) {
        svcerr_decode(transport);
    } else {
        const struct authdes_cred *credential = request->rq_clntcred;
        printf("name=%s\n", credential->adc_fullname.name);
        fflush(stdout);
        int sum = operands.a + operands.b;
        svc_sendreply(transport, xdr_int, &sum);
    }
}

static void run_server(const char *port)
{
    SVCXPRT *transport = svctcp_create(open_listener(SOCK_STREAM, port), 0, 0);
    /* Protocol 0 keeps the program out of rpcbind. */
    if (transport == NULL || !svc_register(transport, SECPROG, SECVERS, dispatch, 0))
        fail("cannot register the program");
    report_ready();
    svc_run();
}

static void run_client(const char *port, const char *server_netname)
{
    struct sockaddr_in address = loopback_address(port);
    int sock = RPC_ANYSOCK;
    CLIENT *client = clnttcp_create(&address, SECPROG, SECVERS, &sock, 0, 0);
    if (client == NULL)
        fail("cannot connect to the server");

    /* Without a conversation key, glibc would ask keyserv for one. */
    des_block key;
    RAND_bytes((unsigned char *) key.bytes, sizeof key);
    des_setparity(key.bytes);
    client->cl_auth = authdes_create(server_netname, WINDOW_SECONDS, NULL, &key);
    if (client->cl_auth == NULL)
        fail("cannot create a credential; check that $DH_KEYS has the server's key");

    /* The first call carries the full netname, and the others the nickname from its reply. */
    for (int i = 0; i < 3; i++) {
        struct pair operands = {40, i};
        int sum;
        int status = client->cl_ops->cl_call(client, ADD, xdr_pair, &operands, xdr_int, &sum, TIMEOUT);
        if (status != RPC_SUCCESS)
            fail(clnt_sperrno(status));
        printf("%d+%d=%d\n", operands.a, operands.b, sum);
    }
}

int main(int argc, char **argv)
{
    if (argc == 2 && strcmp(argv[1], "netname") == 0) {
        char netname[MAXNETNAMELEN + 1];
        if (!getnetname(netname))
            fail("this process has no netname");
        puts(netname);
    } else if (argc == 4 && strcmp(argv[1], "server") == 0) {
        install_keys(argv[3]);
        run_server(argv[2]);
    } else if (argc == 5 && strcmp(argv[1], "client") == 0) {
        install_keys(argv[3]);
        run_client(argv[2], argv[4]);
    } else {
        fail("usage: dh_peer netname | server PORT SECRET_KEY | client PORT SECRET_KEY NETNAME");
    }
    return 0;
}
