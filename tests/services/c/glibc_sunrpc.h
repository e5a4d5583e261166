/*
 * The parts of glibc's legacy SunRPC that dh_peer.c uses.
 *
 * glibc no longer ships these headers, but it still exports the code for old binaries. Structures
 * that only glibc allocates are declared up to the last member that we need.
 */

#ifndef GLIBC_SUNRPC_H
#define GLIBC_SUNRPC_H

#include <netinet/in.h>
#include <sys/time.h>
#include <sys/types.h>

enum { RPC_ANYSOCK = -1, RPC_SUCCESS = 0, NULLPROC = 0, AUTH_DES = 3, MAXNETNAMELEN = 255 };
enum { DES_ENCRYPT = 0, DES_DECRYPT = 1 };

typedef struct XDR XDR;
typedef struct AUTH AUTH;
typedef int (*xdrproc_t)(XDR *stream, void *value);

typedef struct {
    char bytes[8];
} des_block;

typedef struct CLIENT {
    AUTH *cl_auth;
    struct {
        int (*cl_call)(struct CLIENT *client, u_long procedure, xdrproc_t encode, void *argument,
                       xdrproc_t decode, void *result, struct timeval timeout);
    } *cl_ops;
} CLIENT;

typedef struct SVCXPRT {
    int xp_sock;
    u_short xp_port;
    struct {
        void *xp_recv;
        void *xp_stat;
        int (*xp_getargs)(struct SVCXPRT *transport, xdrproc_t decode, void *argument);
    } *xp_ops;
} SVCXPRT;

struct svc_req {
    u_long rq_prog, rq_vers, rq_proc;
    struct {
        int oa_flavor;
        char *oa_base;
        u_int oa_length;
    } rq_cred;
    void *rq_clntcred; /* for AUTH_DES, a struct authdes_cred */
};

struct authdes_cred {
    int adc_namekind;
    struct {
        char *name;
    } adc_fullname;
};

/* A request to keyserv to encrypt or decrypt a conversation key, and the result. */
typedef struct {
    char *remotename;
    struct {
        u_int n_len;
        char *n_bytes;
    } remotekey;
    des_block deskey;
} cryptkeyarg2;

typedef struct {
    int status;
    des_block deskey;
} cryptkeyres;

/* If these hooks are set, glibc calls them instead of the keyserv daemon. */
extern cryptkeyres *(*__key_encryptsession_pk_LOCAL)(uid_t uid, cryptkeyarg2 *request);
extern cryptkeyres *(*__key_decryptsession_pk_LOCAL)(uid_t uid, cryptkeyarg2 *request);

AUTH *authdes_create(const char *server, u_int window, struct sockaddr *time_host, des_block *key);
char *clnt_sperrno(int status);
CLIENT *clnttcp_create(struct sockaddr_in *address, u_long program, u_long version, int *sock,
                       u_int send_size, u_int receive_size);
void des_setparity(char *key);
int ecb_crypt(char *key, char *data, u_int length, u_int mode);
int getnetname(char *netname);
int svc_register(SVCXPRT *transport, u_long program, u_long version,
                 void (*dispatch)(struct svc_req *, SVCXPRT *), u_long protocol);
void svc_run(void);
int svc_sendreply(SVCXPRT *transport, xdrproc_t encode, void *result);
void svcerr_decode(SVCXPRT *transport);
void svcerr_noproc(SVCXPRT *transport);
void svcerr_weakauth(SVCXPRT *transport);
SVCXPRT *svctcp_create(int sock, u_int send_size, u_int receive_size);
int xdr_int(XDR *stream, void *value);
int xdr_void(XDR *stream, void *value);

/* The linker finds such a symbol only if we name its version, which is this one on x86-64. */
#define LEGACY_SYMBOL(name) __asm__(".symver " #name "," #name "@GLIBC_2.2.5")

LEGACY_SYMBOL(__key_decryptsession_pk_LOCAL);
LEGACY_SYMBOL(__key_encryptsession_pk_LOCAL);
LEGACY_SYMBOL(authdes_create);
LEGACY_SYMBOL(clnt_sperrno);
LEGACY_SYMBOL(clnttcp_create);
LEGACY_SYMBOL(des_setparity);
LEGACY_SYMBOL(ecb_crypt);
LEGACY_SYMBOL(getnetname);
LEGACY_SYMBOL(svc_register);
LEGACY_SYMBOL(svc_run);
LEGACY_SYMBOL(svc_sendreply);
LEGACY_SYMBOL(svcerr_decode);
LEGACY_SYMBOL(svcerr_noproc);
LEGACY_SYMBOL(svcerr_weakauth);
LEGACY_SYMBOL(svctcp_create);
LEGACY_SYMBOL(xdr_int);
LEGACY_SYMBOL(xdr_void);

#endif
