/*
 * The admin API of the key-value store: program 0x31230012, version 1.
 *
 * Over a Unix socket, the node accepts calls from root and from the user it runs as. Over TCP, you
 * must first prove that you have the cluster key by calling ADMIN_CHALLENGE and then ADMIN_PROVE.
 * Until then, all other calls on the connection fail with AUTH_TOOWEAK, except for ADMIN_WHOAMI,
 * ADMIN_CHANGES and ADMIN_LOGIN. An authenticated connection may also read and write every key,
 * regardless of the access policy. Results follow the conventions of kv.x.
 */

#ifdef RPC_HDR
%#include "kv.h"
#endif

const ADMIN_NONCE_SIZE = 32;
const ADMIN_HMAC_SIZE = 32;
const ADMIN_HASH_SIZE = 32;

/* Maximum size of a snapshot chunk in one reply, in bytes. */
const ADMIN_CHUNK_MAX = 1048576;

/* Maximum size of the access policy, in bytes. */
const ADMIN_POLICY_MAX = 1048576;

/* Maximum length of an account name or password, in bytes. */
const ADMIN_LOGIN_MAX = 4096;

/* ------------------------------------------------------------------------------- authentication */

struct admin_challenge {
    unsigned hyper cluster_id;
    unsigned hyper node_id;
    /* Random bytes, valid for one proof on this connection. */
    opaque nonce[ADMIN_NONCE_SIZE];
};

struct admin_proof {
    /* Random bytes chosen by the caller. */
    opaque nonce[ADMIN_NONCE_SIZE];
    /* HMAC-SHA-256, keyed with the cluster key, over: "sunrpc-kv admin", the cluster id and node id
       (8 bytes each), the challenge's nonce, the caller's nonce, and the connection type ("tls",
       "tcp" or "unix"). */
    opaque hmac[ADMIN_HMAC_SIZE];
};

/* ------------------------------------------------------------------------------- members */

struct admin_member {
    unsigned hyper node_id;
    string address<KV_NAME_MAX>;
    /* False for a learner. */
    bool voter;
    /* True if the leader (or the replying node, if there is no leader) has heard from the member
       within an election timeout. */
    bool reachable;
    /* Highest log index that the leader knows the member has persisted. 0 if it is unknown. */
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

/* Add a learner, which replicates the log but does not vote. Promote it once it has caught up. */
struct admin_member_add_args {
    kv_request_header header;
    /* Id of the new member. 0: the highest id so far plus 1. Ids are never reused. */
    unsigned hyper node_id;
    string address<KV_NAME_MAX>;
};

struct admin_member_args {
    kv_request_header header;
    unsigned hyper node_id;
};

/* ------------------------------------------------------------------------------- leadership */

/* If `node_id` is 0, the most up-to-date voter becomes leader. */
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
 * Download a snapshot of the node's state in chunks. Pass a `snapshot_id` of 0 in the first call,
 * which creates the snapshot, and the id from its reply in later calls. The node deletes the
 * snapshot after a minute without a call.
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
    /* True for the last chunk. */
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

/* Hash all of the node's data from its compacted revision through `revision` (0: the latest). If
   two nodes report the same revisions but different hashes, their data has diverged. */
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

/* The access policy, as described in docs/operations/auth-kv.md. */
struct admin_policy_ok {
    /* The revision at which the policy took effect. 0: there is no policy. */
    unsigned hyper revision;
    /* The policy in TOML format. */
    string text<ADMIN_POLICY_MAX>;
    /* After ADMIN_POLICY_SET: the members that do not enforce the new policy yet. */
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
    /* Revision of the policy to replace, or 0 if there is none. If a different policy is in effect,
       the call fails with KV_INVALID. */
    unsigned hyper replaces;
    string text<ADMIN_POLICY_MAX>;
};

/* ------------------------------------------------------------------------------- caller */

/* The caller's identity as the access policy sees it. Missing names are "", and missing lists are
   empty. */
struct admin_caller {
    /* The transport ("unix", "tcp" or "udp") and the caller's IP address. */
    string transport<KV_NAME_MAX>;
    string host<KV_NAME_MAX>;
    /* Numeric user and group ids. */
    unsigned int *user;
    unsigned int groups<KV_NODES_MAX>;
    /* True if the kernel reported the user and group; false if the caller merely claims them. */
    bool verified;
    /* A principal authenticated by Kerberos, or an account name. */
    string principal<KV_TEXT_MAX>;
    /* Subject of the client certificate. */
    string certificate<KV_TEXT_MAX>;
    /* True if the caller has full access, regardless of the policy. */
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
    /* An account defined in the policy. */
    string name<ADMIN_LOGIN_MAX>;
    string password<ADMIN_LOGIN_MAX>;
};

/* ------------------------------------------------------------------------------- write rates */

/* The rate of writes that clients send to this node, and of bytes in the values written. A caller
   or key gets its own row if it accounts for at least a tenth of either rate. Smaller ones are
   merged into the row for the caller's name or host, or for the longest prefix ending in "/" or
   ":", and finally into a catch-all row with an empty name. */
struct admin_caller_rate {
    /* For example "CN=web at 10.0.0.7:43210". */
    string caller<KV_TEXT_MAX>;
    double changes_per_second;
    double bytes_per_second;
};

struct admin_key_rate {
    opaque name_space<KV_NAME_MAX>;
    /* A key or a key prefix. */
    opaque prefix<KV_KEY_MAX>;
    double changes_per_second;
    double bytes_per_second;
};

struct admin_changes_ok {
    admin_caller_rate callers<KV_NODES_MAX>;
    admin_key_rate keys<KV_NODES_MAX>;
    /* Writes to keys that you may not read. These are left out of both lists. */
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

        /* Prove that you have the cluster key. Return true if the proof is valid. */
        bool ADMIN_PROVE(admin_proof) = 2;

        /* List the members as the leader sees them, or as this node does if there is no leader or
           it does not reply. */
        admin_members_reply ADMIN_MEMBER_LIST(admin_call) = 3;

        /* These three calls change the membership and return the new member list. They fail with
           KV_NO_QUORUM if the cluster could lose its quorum, and with KV_BUSY while another
           membership change is in progress or a learner has not caught up. */
        admin_members_reply ADMIN_MEMBER_ADD(admin_member_add_args) = 4;
        admin_members_reply ADMIN_MEMBER_PROMOTE(admin_member_args) = 5;
        admin_members_reply ADMIN_MEMBER_REMOVE(admin_member_args) = 6;

        /* Transfer leadership to another voter. The reply is sent once it has become leader. */
        admin_move_leader_reply ADMIN_MOVE_LEADER(admin_move_leader_args) = 7;

        /* Download a snapshot from this node. */
        admin_snapshot_reply ADMIN_SNAPSHOT(admin_snapshot_args) = 8;

        /* Hash this node's data. */
        admin_hash_reply ADMIN_HASH(admin_hash_args) = 9;

        /* Return the current access policy. */
        admin_policy_reply ADMIN_POLICY_GET(admin_call) = 10;

        /* Replace the access policy. The reply is sent once all reachable members enforce it, or
           else lists the members that do not. */
        admin_policy_reply ADMIN_POLICY_SET(admin_policy_set_args) = 11;

        /* Return the caller's identity as the node sees it. Does not require the cluster key. */
        admin_whoami_reply ADMIN_WHOAMI(admin_call) = 12;

        /* Return write rates by caller and by key, for the keys that you may read. Does not require
           the cluster key. */
        admin_changes_reply ADMIN_CHANGES(admin_call) = 13;

        /* Log in and return the caller's new identity. Later calls on this connection, including
           those in kv.x, have the account's permissions unless they carry a Kerberos ticket. The
           node closes the connection if the account's password changes. Fails with KV_DENIED if the
           name or password is wrong, or if the connection neither uses TLS nor comes from the
           node's own host, except for the account +default of a container. Fails with KV_BUSY if
           too many logins are pending. */
        admin_whoami_reply ADMIN_LOGIN(admin_login_args) = 14;
    } = 1;
} = 0x31230012;
