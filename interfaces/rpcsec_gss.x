/*
 * RPCSEC_GSS, version 1 (RFC 2203 §5).
 *
 * This file differs from the RFC in three ways. The credential is a struct, because version 1 is
 * the only version. Its service is an integer, because servers ignore it during context creation.
 * Arguments and results are opaque, because their types depend on the procedure.
 */

const RPCSEC_GSS_VERS_1 = 1;
const RPCSEC_GSS_MAXSEQ = 0x80000000;

enum rpc_gss_proc {
    RPCSEC_GSS_DATA = 0,
    RPCSEC_GSS_INIT = 1,
    RPCSEC_GSS_CONTINUE_INIT = 2,
    RPCSEC_GSS_DESTROY = 3
};

enum rpc_gss_service {
    rpc_gss_svc_none = 1,
    rpc_gss_svc_integrity = 2,
    rpc_gss_svc_privacy = 3
};

/* The body of a credential. */
struct rpc_gss_cred {
    unsigned int vers;
    unsigned int proc;
    unsigned int seq_num;
    unsigned int service;
    opaque handle<>;
};

/* The arguments and the result of RPCSEC_GSS_INIT and RPCSEC_GSS_CONTINUE_INIT. */
struct rpc_gss_init_arg {
    opaque gss_token<>;
};

struct rpc_gss_init_res {
    opaque handle<>;
    unsigned int gss_major;
    unsigned int gss_minor;
    unsigned int seq_window;
    opaque gss_token<>;
};

/* Integrity-protected arguments or results. Both fields also cover a sequence number. */
struct rpc_gss_integ_data {
    opaque databody_integ<>;
    opaque checksum<>;
};

/* Encrypted arguments or results. */
struct rpc_gss_priv_data {
    opaque databody_priv<>;
};
