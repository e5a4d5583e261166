/*
 * The interface for operators: program 0x31230012, version 1.
 *
 * Over a Unix socket, the node accepts calls of its own user and of root. Over TCP, first prove
 * that you have the cluster key: call ADMIN_CHALLENGE, and then ADMIN_PROVE. Before that, all
 * other calls on the connection but ADMIN_WHOAMI, ADMIN_CHANGES and ADMIN_LOGIN fail with
 * AUTH_TOOWEAK. Then you may also read and write all keys on this connection, whatever the policy
 * says. Results have the same form as in kv.x.
 */

#ifdef RPC_HDR
%#include "kv.h"
#endif

const ADMIN_NONCE_SIZE = 32;
const ADMIN_HMAC_SIZE = 32;
const ADMIN_HASH_SIZE = 32;

/* Longest piece of a snapshot in one reply, in bytes. */
const ADMIN_CHUNK_MAX = 1048576;

/* Longest policy, in bytes. */
const ADMIN_POLICY_MAX = 1048576;

/* Longest name or password of a login, in bytes. */
const ADMIN_LOGIN_MAX = 4096;

/* ------------------------------------------------------------------------------- proof */

struct admin_challenge {
    unsigned hyper cluster_id;
    unsigned hyper node_id;
    /* Random bytes, valid for one proof on this connection. */
    opaque nonce[ADMIN_NONCE_SIZE];
};

struct admin_proof {
    /* Random bytes of the caller. */
    opaque nonce[ADMIN_NONCE_SIZE];
    /* HMAC-SHA-256 with the cluster key of: "sunrpc-kv admin", cluster id and node id (8 bytes
       each), the challenge's nonce, the caller's nonce, and the kind of connection: "tls", "tcp"
       or "unix". */
    opaque hmac[ADMIN_HMAC_SIZE];
};

/* ------------------------------------------------------------------------------- members */

struct admin_member {
    unsigned hyper node_id;
    string address<KV_NAME_MAX>;
    /* False for a learner. */
    bool voter;
    /* The leader has heard from the member within an election timeout. Without a leader: the node
       that replies has. */
    bool reachable;
    /* Newest log entry that the member has on disk, as far as the leader knows. 0 without a leader.
       */
    unsigned hyper match_index;
};

struct admin_members_ok {
    unsigned hyper leader;
    admin_member members<KV_NODES_MAX>;
};

union admin_members_result switch (int code) {
case KV_OK:
    admin_members_ok ok;
default:
    kv_error error;
};

struct admin_members_reply {
    kv_reply_header header;
    admin_members_result result;
};

struct admin_call {
    kv_request_header header;
};

/* Add a learner, which receives the log but has no vote. Promote it when it has caught up. */
struct admin_member_add_args {
    kv_request_header header;
    /* Id of the new member. 0: one more than the highest id so far. Ids are never used again. */
    unsigned hyper node_id;
    string address<KV_NAME_MAX>;
};

struct admin_member_args {
    kv_request_header header;
    unsigned hyper node_id;
};

/* ------------------------------------------------------------------------------- leadership */

/* With node 0, the most up-to-date voter becomes leader. */
struct admin_move_leader_args {
    kv_request_header header;
    unsigned hyper node_id;
};

struct admin_move_leader_ok {
    unsigned hyper leader;
};

union admin_move_leader_result switch (int code) {
case KV_OK:
    admin_move_leader_ok ok;
default:
    kv_error error;
};

struct admin_move_leader_reply {
    kv_reply_header header;
    admin_move_leader_result result;
};

/* ------------------------------------------------------------------------------- snapshot */

/*
 * Read a snapshot of the node's state in pieces. Pass snapshot 0 in the first call, which creates
 * the snapshot, and then the id from the reply. The node deletes it after a minute without a call.
 */
struct admin_snapshot_args {
    kv_request_header header;
    unsigned hyper snapshot_id;
    unsigned hyper offset;
};

struct admin_snapshot_ok {
    unsigned hyper snapshot_id;
    unsigned hyper offset;
    opaque data<ADMIN_CHUNK_MAX>;
    /* This is the last piece. */
    bool last;
};

union admin_snapshot_result switch (int code) {
case KV_OK:
    admin_snapshot_ok ok;
default:
    kv_error error;
};

struct admin_snapshot_reply {
    kv_reply_header header;
    admin_snapshot_result result;
};

/* ------------------------------------------------------------------------------- hash */

/* Hash all data of the node from its compacted revision up to `revision` (0: the newest). If two
   nodes have the same revisions but different hashes, their data differs. */
struct admin_hash_args {
    kv_request_header header;
    unsigned hyper revision;
};

struct admin_hash_ok {
    unsigned hyper revision;
    unsigned hyper compacted_revision;
    opaque hash[ADMIN_HASH_SIZE];
};

union admin_hash_result switch (int code) {
case KV_OK:
    admin_hash_ok ok;
default:
    kv_error error;
};

struct admin_hash_reply {
    kv_reply_header header;
    admin_hash_result result;
};

/* ------------------------------------------------------------------------------- policy */

/* The rules for who may do what with which keys, as docs/operations/auth-kv.md describes them. */
struct admin_policy_ok {
    /* The revision that put the policy into force. 0: there is none, and everyone may do everything.
       */
    unsigned hyper revision;
    /* TOML. */
    string text<ADMIN_POLICY_MAX>;
    /* After ADMIN_POLICY_SET: the members that do not follow the policy yet. */
    kv_node behind<KV_NODES_MAX>;
};

union admin_policy_result switch (int code) {
case KV_OK:
    admin_policy_ok ok;
default:
    kv_error error;
};

struct admin_policy_reply {
    kv_reply_header header;
    admin_policy_result result;
};

struct admin_policy_set_args {
    kv_request_header header;
    /* The revision of the policy that the new one replaces; 0: there is none. If another one is in
       force, the call fails with KV_INVALID. */
    unsigned hyper replaces;
    string text<ADMIN_POLICY_MAX>;
};

/* ------------------------------------------------------------------------------- caller */

/* A caller, as the policy of the node sees it. Names are "" and lists are empty if there is none. */
struct admin_caller {
    /* "unix", "tcp" or "udp", and the IP address. */
    string transport<KV_NAME_MAX>;
    string host<KV_NAME_MAX>;
    /* Users and groups by their numbers. */
    unsigned int *user;
    unsigned int groups<KV_NODES_MAX>;
    /* The kernel has named the user and the group. Otherwise the caller only claims to be them. */
    bool verified;
    /* Proven by a Kerberos ticket, or the name of an account. */
    string principal<KV_TEXT_MAX>;
    /* Subject of the certificate. */
    string certificate<KV_TEXT_MAX>;
    /* The caller may do everything, whatever the policy says. */
    bool is_operator;
};

union admin_whoami_result switch (int code) {
case KV_OK:
    admin_caller ok;
default:
    kv_error error;
};

struct admin_whoami_reply {
    kv_reply_header header;
    admin_whoami_result result;
};

struct admin_login_args {
    kv_request_header header;
    /* An account of the policy. */
    string name<ADMIN_LOGIN_MAX>;
    string password<ADMIN_LOGIN_MAX>;
};

/* ------------------------------------------------------------------------------- changes */

/* The changes per second that clients ask this node for, and the bytes of the new values. Each row
   has at least a tenth of one of them. What is left counts for the rows of the caller's name or host,
   or of the longest prefix up to a "/" or ":"; and finally for a row with an empty name. */
struct admin_caller_rate {
    /* For example "CN=web at 10.0.0.7:43210". */
    string caller<KV_TEXT_MAX>;
    double changes_per_second;
    double bytes_per_second;
};

struct admin_key_rate {
    opaque name_space<KV_NAME_MAX>;
    /* A key, or the beginning of several. */
    opaque prefix<KV_KEY_MAX>;
    double changes_per_second;
    double bytes_per_second;
};

struct admin_changes_ok {
    admin_caller_rate callers<KV_NODES_MAX>;
    admin_key_rate keys<KV_NODES_MAX>;
    /* Changes of keys that you may not read. They are not part of the lists. */
    double hidden_per_second;
};

union admin_changes_result switch (int code) {
case KV_OK:
    admin_changes_ok ok;
default:
    kv_error error;
};

struct admin_changes_reply {
    kv_reply_header header;
    admin_changes_result result;
};

/* ------------------------------------------------------------------------------- program */

program ADMIN_PROGRAM {
    version ADMIN_V1 {
        /* Return the challenge for ADMIN_PROVE. */
        admin_challenge ADMIN_CHALLENGE(void) = 1;

        /* Prove that you have the cluster key. Returns true if it is the right one. */
        bool ADMIN_PROVE(admin_proof) = 2;

        /* List the members, as the leader sees them. If there is no leader, or it does not answer,
           list them as this node knows them. */
        admin_members_reply ADMIN_MEMBER_LIST(admin_call) = 3;

        /* These three change the members, and return the new list. They fail with KV_NO_QUORUM if
           the cluster could lose its quorum, and with KV_BUSY while another change is in progress
           or a learner has not caught up. */
        admin_members_reply ADMIN_MEMBER_ADD(admin_member_add_args) = 4;
        admin_members_reply ADMIN_MEMBER_PROMOTE(admin_member_args) = 5;
        admin_members_reply ADMIN_MEMBER_REMOVE(admin_member_args) = 6;

        /* Transfer leadership to another voter. The reply comes when it leads. */
        admin_move_leader_reply ADMIN_MOVE_LEADER(admin_move_leader_args) = 7;

        /* Read a snapshot of this node. */
        admin_snapshot_reply ADMIN_SNAPSHOT(admin_snapshot_args) = 8;

        /* Hash the data of this node. */
        admin_hash_reply ADMIN_HASH(admin_hash_args) = 9;

        /* Return the policy in force. */
        admin_policy_reply ADMIN_POLICY_GET(admin_call) = 10;

        /* Replace the policy. The reply comes when all members that can be reached follow it, or
           names those that do not. */
        admin_policy_reply ADMIN_POLICY_SET(admin_policy_set_args) = 11;

        /* Return how the node sees the caller. Everyone may ask, also without the cluster key. */
        admin_whoami_reply ADMIN_WHOAMI(admin_call) = 12;

        /* Return who changes which keys of those that you may read. Everyone may ask, also without
           the cluster key. */
        admin_changes_reply ADMIN_CHANGES(admin_call) = 13;

        /* Log in, and return how the node now sees the caller. All later calls on this connection,
           also those of kv.x, have the rights of the account, unless they have a Kerberos ticket.
           If its password changes, the node closes the connection. Fails with KV_DENIED for a wrong
           name or password, and unless the connection has TLS or stays on the node's host. Fails
           with KV_BUSY if too many logins are waiting. */
        admin_whoami_reply ADMIN_LOGIN(admin_login_args) = 14;
    } = 1;
} = 0x31230012;
