/*
 * ONC RPC messages, version 2 (RFC 5531 §8.2, §9, Appendix A).
 *
 * This file differs from the RFC in three ways. Inline unions and structs are named, because the C
 * rpcgen requires it. Arguments and results are not part of the messages. auth_flavor and auth_stat
 * fields are integers, so that new values can be decoded.
 */

const RPC_MSG_VERSION = 2;
const MAX_AUTH_BYTES = 400;
const MAX_MACHINE_NAME = 255;
const MAX_AUTH_SYS_GIDS = 16;

enum auth_flavor {
    AUTH_NONE = 0,
    AUTH_SYS = 1,
    AUTH_SHORT = 2,
    AUTH_DH = 3,
    RPCSEC_GSS = 6
};

struct opaque_auth {
    unsigned int flavor;
    opaque body<MAX_AUTH_BYTES>;
};

/* The body of an AUTH_SYS credential. */
struct authsys_parms {
    unsigned int stamp;
    string machinename<MAX_MACHINE_NAME>;
    unsigned int uid;
    unsigned int gid;
    unsigned int gids<MAX_AUTH_SYS_GIDS>;
};

enum msg_type {
    CALL = 0,
    REPLY = 1
};

enum reply_stat {
    MSG_ACCEPTED = 0,
    MSG_DENIED = 1
};

enum accept_stat {
    SUCCESS = 0,
    PROG_UNAVAIL = 1,
    PROG_MISMATCH = 2,
    PROC_UNAVAIL = 3,
    GARBAGE_ARGS = 4,
    SYSTEM_ERR = 5
};

enum reject_stat {
    RPC_MISMATCH = 0,
    AUTH_ERROR = 1
};

enum auth_stat {
    AUTH_OK = 0,
    AUTH_BADCRED = 1,
    AUTH_REJECTEDCRED = 2,
    AUTH_BADVERF = 3,
    AUTH_REJECTEDVERF = 4,
    AUTH_TOOWEAK = 5,
    AUTH_INVALIDRESP = 6,
    AUTH_FAILED = 7,
    AUTH_KERB_GENERIC = 8,
    AUTH_TIMEEXPIRE = 9,
    AUTH_TKT_FILE = 10,
    AUTH_DECODE = 11,
    AUTH_NET_ADDR = 12,
    RPCSEC_GSS_CREDPROBLEM = 13,
    RPCSEC_GSS_CTXPROBLEM = 14
};

/* The procedure's arguments follow. */
struct call_body {
    unsigned int rpcvers;
    unsigned int prog;
    unsigned int vers;
    unsigned int proc;
    opaque_auth cred;
    opaque_auth verf;
};

/* The lowest and highest versions that the server supports. */
struct mismatch_info {
    unsigned int low;
    unsigned int high;
};

/* The procedure's result follows SUCCESS. */
union accepted_data switch (accept_stat stat) {
case PROG_MISMATCH:
    mismatch_info mismatch;
default:
    void;
};

struct accepted_reply {
    opaque_auth verf;
    accepted_data data;
};

union rejected_reply switch (reject_stat stat) {
case RPC_MISMATCH:
    mismatch_info mismatch;
case AUTH_ERROR:
    unsigned int reason;
};

union reply_body switch (reply_stat stat) {
case MSG_ACCEPTED:
    accepted_reply areply;
case MSG_DENIED:
    rejected_reply rreply;
};

union msg_body switch (msg_type mtype) {
case CALL:
    call_body cbody;
case REPLY:
    reply_body rbody;
};

struct rpc_msg {
    unsigned int xid;
    msg_body body;
};
