/* RPC over a stream (RFC 5531): calls and replies, and the calls that open a connection. */

#include "connection.h"

#include <errno.h>
#include <poll.h>
#include <stdio.h>
#include <sys/un.h>
#include <unistd.h>

#define LAST_FRAGMENT 0x80000000u
#define PROBE_INTERVAL SECOND /* of silence during a long poll */

enum { PROBE_XID = 0, FLAVOR_TLS = 7 };      /* calls have odd xids */
enum { ADMIN_PROGRAM = 0x31230012, ADMIN_LOGIN = 14 }; /* from admin.x */
enum { HEADER_MAX = 64 + MAX_AUTH_BYTES, RECORD_MAX = 16 << 20, FRAGMENTS_MAX = 1 << 16 };

static const char HTTP_ADVICE[] = "a node has two ports, and its HTTP port is only for etcd's clients "
                                  "and browsers; name its RPC port (kvd --port), by default";
static const struct rpc_call NULL_CALL = {KV_PROGRAM, KV_V1, 0, CODEC(xdr_void), CODEC(xdr_void), 0, 0};

static bool fail_with(struct connection *connection, int code)
{
    return fail(&connection->failure, code, code == KV_NO_MEMORY ? "out of memory; free some, and retry"
                : "the reply is malformed; check that this is the RPC port of a node");
}

/* ------------------------------------------------------------------------------- bytes */

static int transfer(struct connection *connection, short direction, void *bytes, size_t size)
{
    if (connection->tls.ssl != NULL)
        return tls_transfer(&connection->tls, direction, bytes, size);
    return socket_transfer(&connection->socket, direction, bytes, size, &connection->failure);
}

static bool read_bytes(struct connection *connection, void *bytes, size_t size)
{
    for (size_t done = 0; done < size;) {
        char *target = (char *) bytes + done;
        int count = MIN(connection->input_end - connection->input_start, size - done);
        if (count > 0) {
            memcpy(target, connection->input + connection->input_start, count);
            connection->input_start += count;
        } else if (size - done >= sizeof connection->input) {
            count = transfer(connection, POLLIN, target, size - done);
        } else {
            int filled = transfer(connection, POLLIN, connection->input, sizeof connection->input);
            connection->input_start = 0;
            connection->input_end = MAX(filled, 0);
            count = MIN(filled, 0);
        }
        if (count < 0)
            return false;
        done += count;
    }
    return true;
}

static bool send_record(struct connection *connection, void *bytes, size_t size)
{
    socket_begin_call(&connection->socket, size);
    for (int sent = 0, count; (size_t) sent < size; sent += count)
        if ((count = transfer(connection, POLLOUT, (char *) bytes + sent, size - sent)) < 0)
            return false;
    return true;
}

/* ------------------------------------------------------------------------------- messages */

static bool send_call(struct connection *connection, uint32_t xid, const struct rpc_call *call,
                      const void *arguments)
{
    size_t capacity = HEADER_MAX + xdr_sizeof(call->encode, (void *) arguments);
    uint32_t *record = malloc(4 + capacity);
    if (record == NULL)
        return fail_with(connection, KV_NO_MEMORY);
    struct rpc_msg message = {.rm_xid = xid, .rm_direction = CALL};
    message.rm_call = (struct call_body) {RPC_MSG_VERSION, call->program, call->version, call->procedure,
                                          connection->credential, {0}};
    XDR stream;
    xdrmem_create(&stream, (char *) (record + 1), capacity, XDR_ENCODE);
    bool is_encoded = xdr_callmsg(&stream, &message) && call->encode(&stream, arguments);
    record[0] = htonl(LAST_FRAGMENT | xdr_getpos(&stream));
    bool is_sent = is_encoded ? send_record(connection, record, 4 + xdr_getpos(&stream))
                              : fail(&connection->failure, KV_INVALID, "cannot encode the arguments");
    free(record);
    return is_sent;
}

/* Receive all fragments of a record. The caller frees `*record`, also after a failure. */
static bool receive_record(struct connection *connection, char **record, size_t *size)
{
    *size = 0;
    for (uint32_t mark = 0, count = 0; !(mark & LAST_FRAGMENT); count++) {
        if (!read_bytes(connection, &mark, 4))
            return false;
        if (memcmp(&mark, "HTTP", 4) == 0 && count == 0) {
            connection->may_have_executed = false;
            return fail(&connection->failure, KV_BAD_REPLY, "HTTP instead of RPC messages; %s %s:9001",
                        HTTP_ADVICE, connection->address->host);
        }
        mark = ntohl(mark);
        size_t length = mark & ~LAST_FRAGMENT;
        if (length > RECORD_MAX - *size || count == FRAGMENTS_MAX)
            return fail_with(connection, KV_BAD_REPLY);
        char *longer = realloc(*record, *size + length + 1);
        if (longer == NULL)
            return fail_with(connection, KV_NO_MEMORY);
        *record = longer;
        if (!read_bytes(connection, longer + *size, length))
            return false;
        *size += length;
    }
    return *size >= 4 || fail_with(connection, KV_BAD_REPLY);
}

/* A node that holds a long poll is as silent as one that hangs, so call procedure 0 now and then. */
static void schedule_probe(struct connection *connection)
{
    int64_t time = now(), overdue = connection->poll_end + connection->socket.limits.silence_timeout / 4;
    connection->probe_time = time < connection->poll_end ? MIN(time + PROBE_INTERVAL, overdue) : 0;
}

/* Wait for the next record of a long poll. The timers outlast a suspension, so signals hide no hung node. */
static bool await_record(struct connection *connection)
{
    const struct socket *sock = &connection->socket;
    while (connection->input_start == connection->input_end && !tls_has_input(&connection->tls)) {
        bool may_probe = connection->probe_count == 0 && connection->probe_time != 0;
        int64_t wait_end = may_probe ? connection->probe_time : sock->stall_time;
        int error = wait_in_call(sock->limits.interruption, sock->fd, POLLIN, wait_end, true);
        if (error == EINTR) {
            connection->suspended_poll_end = connection->poll_end;
            return fail(&connection->failure, INTERRUPTED, "interrupted");
        }
        if (error != ETIMEDOUT || !may_probe)
            break; /* reading reports an error */
        connection->probe_count++;
        if (!send_call(connection, PROBE_XID, &NULL_CALL, NULL))
            return false;
    }
    return true;
}

static bool receive_reply(struct connection *connection, char **record, size_t *size)
{
    bool is_long_poll = connection->poll_end != 0;
    if (is_long_poll && connection->suspended_poll_end == 0)
        schedule_probe(connection);
    connection->suspended_poll_end = 0;
    while ((!is_long_poll || await_record(connection)) && receive_record(connection, record, size)) {
        if (*(uint32_t *) *record != PROBE_XID || connection->probe_count == 0)
            return true;
        connection->probe_count--;
        schedule_probe(connection);
    }
    return false;
}

static bool parse_reply(struct connection *connection, const struct rpc_call *call, char *record,
                        size_t size, void **reply)
{
    XDR stream;
    struct rpc_msg message = {0};
    message.acpted_rply.ar_verf.oa_base = memset(connection->verifier_body, 0, MAX_AUTH_BYTES);
    message.acpted_rply.ar_results.proc = CODEC(xdr_void);
    xdrmem_create(&stream, record, size, XDR_DECODE);
    if (!xdr_replymsg(&stream, &message) || message.rm_xid != connection->xid)
        return fail_with(connection, KV_BAD_REPLY);
    bool is_accepted = message.rm_reply.rp_stat == MSG_ACCEPTED;
    int status = is_accepted ? (int) message.acpted_rply.ar_stat : PROG_UNAVAIL;
    if (status == SUCCESS) {
        int code = decode_reply(&stream, size, call, reply);
        return code == KV_OK || fail_with(connection, code);
    }
    if (status < SUCCESS || status > GARBAGE_ARGS)
        return fail(&connection->failure, KV_FAILED, "the node had an internal error; see its log");
    connection->may_have_executed = false;
    if (call == &NULL_CALL && connection->credential.oa_flavor == FLAVOR_TLS)
        return true; /* the verifier tells whether it offers TLS */
    if (!is_accepted && message.rjcted_rply.rj_stat == AUTH_ERROR)
        return fail(&connection->failure, KV_DENIED, message.rjcted_rply.rj_why == AUTH_TOOWEAK
                    ? "the node accepts only TLS; set the option tls_ca, or pass NULL as the "
                      "servers to use kvctl's variables"
                    : "the node has rejected our AUTH_SYS credential; see its log");
    if (status == PROC_UNAVAIL || status == GARBAGE_ARGS)
        return fail(&connection->failure, KV_UNSUPPORTED, "the node does not know this call; upgrade it");
    return fail(&connection->failure, KV_BAD_REPLY, "not a node of the store; check the port");
}

/* Send a call, and decode its reply. Without `reply`, discard that. */
static bool exchange(struct connection *connection, const struct rpc_call *call, const void *arguments,
                     void **reply)
{
    char *record = NULL;
    void *discarded = NULL;
    size_t size;
    if (connection->suspended_poll_end == 0) {
        connection->xid = (connection->xid + 2) | 1;
        connection->may_have_executed = send_call(connection, connection->xid, call, arguments);
    }
    bool has_reply = connection->may_have_executed && receive_reply(connection, &record, &size) &&
                     parse_reply(connection, call, record, size, reply ? reply : &discarded);
    free(record);
    free(discarded);
    return has_reply;
}

/* ------------------------------------------------------------------------------- opening */

/* Ask the rpcbind at `peer` for the node's port, and put that into `peer`. Return 0 or an errno. */
static int look_up_port(struct connection *connection, struct sockaddr_in6 *peer, int64_t deadline)
{
    static const struct rpc_call call = {RPCBPROG, RPCBVERS, RPCBPROC_GETADDR, CODEC(xdr_rpcb),
                                         CODEC(decode_name), 0, KV_NAME_MAX + 1};
    struct limits limits = {.silence_timeout = deadline - now(), .deadline = deadline,
                            .interruption = connection->socket.limits.interruption};
    struct connection rpcbind = {.address = connection->address, .socket.limits = limits};
    RPCB query = {KV_PROGRAM, KV_V1, (char *) (peer->sin6_family == AF_INET6 ? "tcp6" : "tcp"),
                  (char *) "", (char *) ""};
    void *text = NULL;
    int error = socket_open(&rpcbind.socket, peer, sizeof *peer, deadline);
    if (error == 0 && !exchange(&rpcbind, &call, &query, &text))
        error = rpcbind.failure.code == KV_NO_MEMORY ? ENOMEM : now() >= deadline ? ETIMEDOUT : EPROTO;
    socket_close(&rpcbind.socket);
    if (error != 0)
        return error;
    /* A universal address ends with the two bytes of the port, as in 127.0.0.1.35.41. */
    char *low = strrchr(text, '.'), *high = low ? memrchr(text, '.', low - (char *) text) : NULL;
    if (high != NULL) /* the port of an IPv4 address is at the same offset */
        peer->sin6_port = htons(strtoul(high + 1, NULL, 10) << 8 | strtoul(low + 1, NULL, 10));
    free(text);
    return high ? 0 : ENOENT;
}

static bool connect_to_host(struct connection *connection, struct address *address)
{
    struct sockaddr_in6 peers[KV_NODES_MAX];
    int64_t start = now();
    ssize_t count = address_resolve(address, peers);
    if (count == 0)
        return fail(&connection->failure, KV_UNAVAILABLE, "unknown host; check the name, and DNS");
    /* A lookup takes 5 s if the first name server is down, which would leave no time for the node. */
    connection->lookup_time = now() - start;
    connection->socket.limits.deadline += connection->lookup_time;
    int64_t end = now() + connection->connect_timeout;
    int error = count < 0 ? ENOMEM : -1;
    for (ssize_t i = 0; i < count && error != 0 && error != ENOMEM && error != EINTR; i++) {
        int64_t deadline = i + 1 < count ? (now() + end) / 2 : end;
        address->peer = peers[i];
        error = address->port[0] ? 0 : look_up_port(connection, &peers[i], deadline);
        error = error ? error : socket_open(&connection->socket, &peers[i], sizeof *peers, deadline);
    }
    if (error == 0 || error == ENOMEM)
        return error == 0 || fail_with(connection, KV_NO_MEMORY);
    return fail(&connection->failure, KV_UNAVAILABLE, "cannot connect%s: %s; check that kvd runs there",
                address->port[0] ? "" : " through rpcbind (try HOST:PORT)",
                error == ENOENT ? "no node is registered" : strerror(error));
}

static bool connect_to_path(struct connection *connection, const char *path)
{
    struct sockaddr_un peer = {.sun_family = AF_UNIX};
    memcpy(peer.sun_path, path, sizeof peer.sun_path);
    int error = socket_open(&connection->socket, &peer, sizeof peer, 0);
    return error == 0 || fail(
        &connection->failure, KV_UNAVAILABLE, "cannot connect: %s; check %s", strerror(error), error == EACCES
        ? "kvd's --socket-mode, and the permissions of the socket's directory" : "that kvd runs there");
}

/* RFC 9289 §4.1. The last call shows whether the node has accepted our certificate. */
static bool start_tls(struct connection *connection)
{
    connection->credential = (struct opaque_auth) {.oa_flavor = FLAVOR_TLS};
    if (!exchange(connection, &NULL_CALL, NULL, NULL))
        return false;
    if (strcmp(connection->verifier_body, "STARTTLS") != 0)
        return fail(&connection->failure, TLS_FAILED, "the node offers no TLS; start kvd with --tls-cert");
    if (connection->input_start < connection->input_end) /* or plain text would pass as encrypted */
        return fail_with(connection, KV_BAD_REPLY);
    connection->credential.oa_flavor = AUTH_NONE;
    return tls_start(&connection->tls, &connection->security->tls, connection->address->host,
                     &connection->socket, &connection->failure) &&
           exchange(connection, &NULL_CALL, NULL, NULL);
}

/* AUTH_SYS: this process's user and groups (RFC 5531, appendix A). */
static bool set_credential(struct connection *connection)
{
    char host[MAX_MACHINE_NAME + 1] = "";
    int count = getgroups(0, NULL);
    gid_t *groups = calloc(count + 1, sizeof *groups);
    if (groups == NULL)
        return fail_with(connection, KV_NO_MEMORY);
    count = count > 0 ? getgroups(count, groups) : 0;
    gethostname(host, sizeof host - 1);
    /* The stamp is CR LF CR LF. An HTTP server takes that for the end of a request, and so replies. */
    struct authunix_parms body = {0x0D0A0D0A, host, geteuid(), getegid(), MIN(MAX(count, 0), NGRPS), groups};
    XDR stream;
    xdrmem_create(&stream, connection->credential_body, MAX_AUTH_BYTES, XDR_ENCODE);
    xdr_authunix_parms(&stream, &body);
    connection->credential = (struct opaque_auth) {AUTH_SYS, connection->credential_body,
                                                   xdr_getpos(&stream)};
    free(groups);
    return true;
}

static bool_t xdr_login(XDR *stream, struct security *security)
{
    char *user = security->user, *password = security->password;
    return xdr_kv_request_header(stream, &(kv_request_header) {0}) &&
           xdr_string(stream, &user, LOGIN_MAX) && xdr_string(stream, &password, LOGIN_MAX);
}

static bool log_in(struct connection *connection)
{
    static const struct rpc_call call = {ADMIN_PROGRAM, 1, ADMIN_LOGIN, CODEC(xdr_login),
                                         CODEC(xdr_kv_compact_reply), 0, sizeof(any_reply)};
    void *block = NULL;
    if (exchange(connection, &call, connection->security, &block)) {
        const kv_compact_result *result = &((any_reply *) block)->result;
        if (result->code != KV_OK) /* any other code would pass for the answer to the caller's call */
            fail(&connection->failure, result->code == KV_DENIED ? KV_DENIED : KV_UNAVAILABLE, "%s",
                 result->kv_compact_result_u.error.message);
    }
    free(block);
    return connection->failure.code == KV_OK;
}

void connection_close(struct connection *connection)
{
    tls_end(&connection->tls);
    socket_close(&connection->socket);
    connection->address = NULL;
    connection->suspended_poll_end = 0;
    connection->input_start = connection->input_end = connection->probe_count = 0;
}

static int close_after_failure(struct connection *connection)
{
    /* etcd, and an HTTP port with TLS, don't reply, so only the usual numbers reveal the mistake. */
    const struct address *address = connection->address;
    int port = atoi(address->port);
    struct failure *failure = &connection->failure;
    size_t size = strlen(failure->text);
    if (failure->code == KV_UNAVAILABLE && (port == 2379 || port / 10 == 910))
        snprintf(failure->text + size, TEXT_BYTES - size, "; %s %s:9001", HTTP_ADVICE, address->host);
    connection_close(connection);
    return failure->code;
}

int connection_open(struct connection *connection, struct address *address)
{
    connection->failure.code = KV_OK;
    if (connection->suspended_poll_end != 0)
        return KV_OK;
    connection->may_have_executed = false;
    /* Parent and child would read each other's replies. And an idle socket becomes readable when the
       node closes it: noticing that before we send leaves no doubt about the call's outcome. */
    if (connection->address == address && connection->socket.process == process_identity() &&
        connection->input_start == connection->input_end &&
        wait_in_call(NULL, connection->socket.fd, POLLIN, 0, false) == ETIMEDOUT)
        return KV_OK;
    connection_close(connection);
    connection->address = address;
    const struct security *security = connection->security;
    bool is_path = address->host[0] == '/';
    bool is_open = (is_path ? connect_to_path(connection, address->host)
                            : connect_to_host(connection, address)) &&
                   (is_path || security->tls.context == NULL || start_tls(connection)) &&
                   set_credential(connection) && (security->user[0] == '\0' || log_in(connection));
    connection->may_have_executed = false;
    return is_open ? KV_OK : close_after_failure(connection);
}

int connection_call(struct connection *connection, const struct rpc_call *call, const void *arguments,
                    void **reply)
{
    if (exchange(connection, call, arguments, reply))
        return KV_OK;
    return connection->suspended_poll_end != 0 ? INTERRUPTED : close_after_failure(connection);
}
