/*
 * One call with all its attempts: which node to try, for how long, and when to give up. The rules are
 * those of kvstore/client/calls/retry.py, and tests/kvstore/contract keeps the two together.
 */

#include <errno.h>

#include "store.h"

#define FIRST_ROUND (1500 * MILLISECOND) /* for each node; it doubles with each round */
#define LONGEST_ROUND (65 * SECOND)      /* a node gives up after a minute */
#define SHORTEST_ATTEMPT (50 * MILLISECOND)
#define FIRST_PAUSE (10 * MILLISECOND)   /* between rounds; it doubles, too */
#define LONGEST_PAUSE (500 * MILLISECOND)
#define LONGEST_POLL (10 * SECOND)

#define DESCRIBE(name, number)                                                                       \
    [number] = {KV_PROGRAM, KV_V1, number, CODEC(xdr_kv_##name##_args), CODEC(xdr_kv_##name##_reply), \
                sizeof(kv_##name##_args), sizeof(kv_##name##_reply)},
static const struct rpc_call PROCEDURES[] = {KV_STORE_PROCEDURES(DESCRIBE)};

#define MEMBER(name, number) kv_##name##_args name;
struct request {
    unsigned procedure;
    union {
        kv_request_header header;
        KV_STORE_PROCEDURES(MEMBER)
    } arguments;
    bool is_write;
    bool may_wait;       /* it is a watch without KV_WATCH_NO_WAIT, as the caller passed it */
    int64_t poll_end;    /* 0 unless it is a long poll */
    void *reply;         /* of the last attempt, or NULL */
    bool has_node_error; /* which says more than the failure to reach another node */
};

/* Return whether another node, or the same one later, may serve a call that failed with this code. */
static bool is_transient(int code)
{
    return code == KV_BUSY || code == KV_DEADLINE || code == KV_NO_QUORUM || code == KV_NOT_LEADER ||
           code == KV_STALE || code == KV_UNAVAILABLE;
}

static bool is_node_failure(int code)
{
    return code == KV_FAILED || code == KV_WRONG_CLUSTER || code == KV_BAD_REPLY || code == TLS_FAILED;
}

/* Return whether a write's earlier attempts would have had this result too. etcd records no leases. */
static bool is_final_result(unsigned procedure, int code)
{
    bool is_rejection = (code >= KV_NOT_FOUND && code <= KV_FUTURE_REVISION) || code == KV_LEASE_UNKNOWN;
    return code == KV_OK || (is_rejection && procedure != KV_LEASE_GRANT && procedure != KV_LEASE_REVOKE);
}

static const kv_error *error_of(const struct request *request)
{
    static const kv_error none = {.message = (char *) "key not found"};
    const any_reply *reply = request->reply;
    int code = reply ? reply->result.code : KV_OK;
    bool has_error = code != KV_OK && !(code == KV_NOT_FOUND && request->procedure == KV_GET);
    return has_error ? &reply->result.kv_compact_result_u.error : &none;
}

/* ------------------------------------------------------------------------------- one attempt */

static struct interruption *interruption_of(kv_store *store, const struct request *request)
{
    return request->procedure == KV_WATCH ? &store->interruption : NULL;
}

/* Return whether kv_store_interrupt has ended a wait of this call. */
static bool has_request(const kv_store *store, const struct request *request)
{
    return request->procedure == KV_WATCH && store->interruption.has_request;
}

/* Leave time for another attempt, in case this node hangs. */
static void set_limits(kv_store *store, struct request *request, const struct plan *plan)
{
    const struct cluster *cluster = &store->cluster;
    struct connection *connection = store->connection;
    struct limits *limits = &connection->socket.limits;
    int64_t time = now(), remaining = store->deadline - MAX(time, request->poll_end);
    int64_t share = MIN(remaining / 2, plan->round_time);
    const struct address *first = cluster->nodes; /* until it is looked up, it may stand for several */
    bool has_others = cluster->node_count > 1 || first->peer_count > 1 ||
                      (first->peer.sin6_family == AF_UNSPEC && !address_is_local(first));
    if (!has_others && !request->may_wait)
        share = remaining / 4 * 3;
    if (request->is_write && request->arguments.header.session == 0) /* it will get no other */
        share = remaining;
    limits->silence_timeout = MIN(MAX(share, SHORTEST_ATTEMPT), LONGEST_ROUND);
    limits->deadline = store->deadline;
    limits->interruption = interruption_of(store, request);
    connection->connect_timeout = MIN(limits->silence_timeout, has_others ? plan->round_time / 3 : INT64_MAX);
    connection->poll_end = 0;
}

static int send_request(kv_store *store, struct request *request)
{
    struct connection *connection = store->connection;
    int code = connection_open(connection, &store->cluster.nodes[store->cluster.current]);
    if (connection->suspended_poll_end != 0) {
        connection->poll_end = connection->suspended_poll_end;
    } else if (code != KV_OK || (code = cluster_refresh(store)) != KV_OK) {
        connection->may_have_executed = false;
        return code;
    } else if (request->poll_end != 0) {
        int64_t wait = request->poll_end - now();
        request->arguments.watch.wait_ms = MAX(wait, 0) / MILLISECOND + 1;
        connection->poll_end = request->poll_end;
    }
    return cluster_call(store, connection, &PROCEDURES[request->procedure], &request->arguments.header,
                        &request->reply);
}

/* Call the current node once, and record what its outcome means for the caller. */
static int attempt(kv_store *store, struct request *request)
{
    const struct connection *connection = store->connection;
    const char *node = store->cluster.nodes[store->cluster.current].text;
    free(request->reply);
    request->reply = NULL;
    int code = send_request(store, request);
    if (code != KV_OK) {
        if (code == INTERRUPTED || has_request(store, request))
            return INTERRUPTED; /* whatever has failed then, it was not the node's fault */
        store->may_have_happened |= request->is_write && connection->may_have_executed;
        /* A member's address came from a node, and another program may listen there now. */
        if (store->cluster.current >= store->cluster.configured_count && code != KV_NO_MEMORY &&
            code != TLS_FAILED)
            code = KV_UNAVAILABLE;
        if (code != KV_UNAVAILABLE || !request->has_node_error)
            store_fail(store, code, "%s: %s", node, connection->failure.text);
        request->has_node_error |= code != KV_UNAVAILABLE;
        return code;
    }

    const kv_error *error = error_of(request);
    const any_reply *reply = request->reply;
    code = reply->result.code < 0 ? KV_BAD_REPLY : reply->result.code;
    if (request->is_write && is_final_result(request->procedure, code))
        store->may_have_happened = false;
    /* Without its session, this attempt did nothing. `executed` is then about earlier ones. */
    store->may_have_happened |= request->is_write && code != KV_SESSION_UNKNOWN &&
                                error->executed != KV_EXECUTED_NO;
    if (request->is_write && !is_transient(code) && !is_node_failure(code))
        kv_store_require_revision(store, reply->header.revision);
    if (code == KV_OK)
        return store_succeed(store);
    request->has_node_error = true;
    return store_fail(store, code, "%s: %s%s", node, error->message,
                      error->reason == KV_REASON_NO_MAJORITY ? "; for details, see kvctl health" : "");
}

/* ------------------------------------------------------------------------------- rounds */

/* A name for several nodes has failed only if all of them have. */
static bool have_all_failed(const struct cluster *cluster, const struct plan *plan)
{
    for (size_t i = 0; i < cluster->node_count; i++)
        if (cluster->nodes[i].host[0] != '\0' && plan->failures[i] < cluster->nodes[i].peer_count)
            return false;
    return true;
}

/*
 * Move on to the next node, and return whether it is new in this round. Members come last, and only one
 * that doesn't reply gets a turn in each round, because their addresses may be valid only in their network.
 */
static bool choose_next_node(struct cluster *cluster, struct plan *plan)
{
    size_t count = cluster->configured_count, first = cluster->current < count ? cluster->current + 1 : 0;
    for (size_t i = first; i < first + count; i++) {
        cluster->current = i % count;
        if (plan->attempts[i % count] < cluster->nodes[i % count].peer_count)
            return true;
    }
    size_t member_count = cluster->node_count - count;
    for (size_t i = 0; i < member_count && !plan->has_tried_member; i++) {
        cluster->current = count + ++cluster->last_member % member_count;
        if (cluster->nodes[cluster->current].host[0] != '\0' && plan->attempts[cluster->current] == 0)
            return true;
    }
    cluster->current = first % count;
    return false;
}

/* Pause with jitter, so that clients don't all retry at once. Return false if the call must end. */
static bool begin_round(kv_store *store, const struct request *request, struct plan *plan, int64_t end)
{
    int64_t jitter = random_number() % 1000;
    plan->round_start = now() + MAX(plan->requested_pause / 1000 * (1000 + jitter),
                                    plan->pause / 1000 * (500 + jitter));
    plan->round_time = MIN(plan->round_time * 2, LONGEST_ROUND);
    plan->pause = MIN(plan->pause * 2, LONGEST_PAUSE);
    plan->requested_pause = plan->has_tried_member = 0;
    memset(plan->attempts, 0, sizeof plan->attempts);
    return plan->round_start < end &&
           wait_in_call(interruption_of(store, request), -1, 0, plan->round_start, true) != EINTR;
}

static struct plan first_plan(const struct cluster *cluster)
{
    return (struct plan) {.round_time = MAX(FIRST_ROUND, 4 * cluster->latency), .pause = FIRST_PAUSE};
}

/* Send the same arguments to one node after the other, until one has a final reply. */
static int follow_plan(kv_store *store, struct request *request, struct plan *plan)
{
    struct cluster *cluster = &store->cluster;
    if (now() >= store->deadline) /* an earlier step took all the time */
        return store_fail(store, KV_UNAVAILABLE, "timed out before the call was sent; raise the timeout");
    for (request->has_node_error = false;;) {
        set_limits(store, request, plan);
        store->connection->lookup_time = 0;
        int64_t start = now();
        int code = attempt(store, request);
        if (plan->pause == FIRST_PAUSE) /* only in the first round, or the call might never end */
            store->deadline += store->connection->lookup_time;
        /* With too little time for each attempt, a busy cluster would work only on retries. */
        if ((code == KV_OK || code == KV_NOT_FOUND) && request->poll_end == 0)
            cluster->latency = MAX(now() - start - store->connection->lookup_time, cluster->latency / 2);
        /* Attempts that were cut short add up, or regular interrupts would keep a watch at a dead node. */
        if (code == INTERRUPTED && store->connection->suspended_poll_end == 0 &&
            (plan->wasted_time += now() - start) >= plan->round_time / 3)
            code = store_fail(store, KV_UNAVAILABLE, "%s: no reply", cluster->nodes[cluster->current].text);
        if (!is_transient(code) && !is_node_failure(code))
            return code;

        size_t node = cluster->current;
        plan->wasted_time = 0;
        plan->failures[node] = is_node_failure(code) ? MIN(plan->failures[node] + 1, KV_NODES_MAX) : 0;
        plan->attempts[node]++;
        plan->has_tried_member |= node >= cluster->configured_count && !request->reply && code != TLS_FAILED;
        plan->requested_pause = MAX(plan->requested_pause, error_of(request)->retry_after_ms * MILLISECOND);
        /* All writes go to the leader, so another node cannot help if that is busy. */
        bool must_stay = code == KV_BUSY && request->is_write;
        if (!must_stay) {
            connection_close(store->connection);
            cluster->nodes[node].has_peer_failed = true;
            cluster->refresh_pause = MIN(cluster->refresh_pause, SECOND); /* a host may be gone for good */
        }
        bool is_in_round = !must_stay && choose_next_node(cluster, plan);
        if (have_all_failed(cluster, plan))
            return code == TLS_FAILED ? KV_DENIED : code;
        if (store->may_have_happened && request->arguments.header.session == 0)
            return KV_UNAVAILABLE; /* a retry could apply it twice */
        /* If a late retry timed out, the caller could no longer be sure that nothing was written. */
        bool is_rejected = request->is_write && !store->may_have_happened;
        int64_t end = store->deadline - (is_rejected ? MIN(store->timeout / 10, LONGEST_PAUSE) : 0);
        bool must_end = now() >= end || has_request(store, request);
        if (is_in_round ? must_end : !begin_round(store, request, plan, end))
            return KV_UNAVAILABLE;
    }
}

static int call_nodes(kv_store *store, struct request *request)
{
    struct plan plan = first_plan(&store->cluster);
    return follow_plan(store, request, &plan);
}

/* ------------------------------------------------------------------------------- sessions */

static int open_session(kv_store *store)
{
    struct request request = {.procedure = KV_SESSION_OPEN};
    int code = call_nodes(store, &request);
    if (code == KV_OK) {
        store->session = ((kv_session_open_reply *) request.reply)->result.kv_session_open_result_u.ok;
        store->session_owner = process_identity();
        store->sequence = 0;
    }
    free(request.reply);
    return code;
}

static void set_session(kv_request_header *header, kv_session_open_ok session, uint64_t sequence)
{
    header->session = session.session;
    header->session_opened = session.session_opened;
    header->sequence = header->lowest_unanswered = sequence;
}

/* The cluster applies each sequence number of a session once, however often it arrives. */
static int write_in_session(kv_store *store, struct request *request)
{
    for (struct plan plan = {.pause = FIRST_PAUSE};;) {
        /* In its parent's session, a child's write would be taken for a retry of the parent's. */
        bool has_session = store->session.session != 0 && store->session_owner == process_identity();
        int code = has_session ? KV_OK : open_session(store);
        if (code != KV_OK)
            return code;
        set_session(&request->arguments.header, store->session, ++store->sequence);
        code = call_nodes(store, request);
        if (code == KV_SESSION_UNKNOWN) /* evicted, as can happen after a long pause */
            store->session.session = 0;
        if (store->may_have_happened) /* outside this session, it could be applied a second time */
            return code;
        /* A full etcd has no room to record the result of a delete. */
        if (code == KV_UNSUPPORTED && error_of(request)->reason == KV_REASON_NO_RECEIPT) {
            set_session(&request->arguments.header, (kv_session_open_ok) {0}, 0);
            return call_nodes(store, request);
        }
        if (code != KV_SESSION_UNKNOWN)
            return code;
        if (!begin_round(store, request, &plan, store->deadline))
            return KV_UNAVAILABLE;
    }
}

/* ------------------------------------------------------------------------------- watches */

/* Move a watch's position on with a poll that doesn't wait. Return false if that is all the call needs. */
static bool catch_up(kv_store *store, struct request *request, struct plan *plan, int *code)
{
    struct request first = *request;
    first.arguments.watch.flags |= KV_WATCH_NO_WAIT;
    first.arguments.watch.wait_ms = first.poll_end = 0;
    *code = follow_plan(store, &first, plan);
    const kv_watch_reply *reply = request->reply = first.reply;
    const kv_watch_ok *ok = *code == KV_OK ? &reply->result.kv_watch_result_u.ok : NULL;
    if (ok == NULL || ok->events.events_len > 0 || store->interruption.has_signal)
        return false;
    request->arguments.watch.position = ok->next;
    return true;
}

/* Run a watch that may wait until `wait_end`. If it ends early, keep it for the next call. */
static int wait_for_events(kv_store *store, struct request *request, int64_t wait_end)
{
    struct interruption *interruption = &store->interruption;
    kv_watch_args arguments = request->arguments.watch; /* attempts change the request's header */
    struct plan plan = first_plan(&store->cluster);
    bool is_resumed = resume_watch(store, &arguments, wait_end, &plan);
    /* With a timer, one plan lasts for a whole outage, and each dead node would get ever more time. */
    plan.round_time = MIN(plan.round_time, 2 * first_plan(&store->cluster).round_time);
    /* Watches that take turns drop each other's suspended polls, and so might never get a reply. They
       begin with a poll that no signal suspends. */
    bool must_catch_up = !is_resumed && request->poll_end && now() < store->suspension.catch_up_until;
    int code = KV_OK;
    if (now() < plan.round_start &&
        wait_in_call(interruption, -1, 0, MIN(plan.round_start, wait_end), true) == EINTR)
        code = store_fail(store, KV_UNAVAILABLE, "%s", store->suspension.error); /* the outage goes on */
    else if (!must_catch_up || catch_up(store, request, &plan, &code))
        code = follow_plan(store, request, &plan);
    plan.round_start = code == KV_UNAVAILABLE ? plan.round_start : 0;
    arguments.position = request->arguments.watch.position;
    bool has_ended_early = code == KV_UNAVAILABLE && (interruption->has_signal || interruption->has_request);
    /* Whatever the code is, a poll must not stay where the next call would take its reply. */
    if (code == INTERRUPTED || has_ended_early || store->connection->suspended_poll_end != 0)
        suspend_watch(store, &arguments, &plan);
    return code;
}

static int reply_without_events(kv_store *store, struct request *request)
{
    free(request->reply);
    kv_watch_reply *reply = request->reply = calloc(1, sizeof *reply);
    if (reply == NULL)
        return store_fail(store, KV_NO_MEMORY, "out of memory; free some, and retry");
    reply->header.cluster_id = store->cluster.id;
    reply->result.kv_watch_result_u.ok.next = request->arguments.watch.position;
    return store_succeed(store);
}

static int watch(kv_store *store, struct request *request)
{
    kv_watch_args *arguments = &request->arguments.watch;
    interruption_prepare(&store->interruption);
    if (interruption_take(&store->interruption))
        return reply_without_events(store, request);
    int64_t wait = arguments->wait_ms ? MIN(from_ms(arguments->wait_ms), LONGEST_POLL) : LONGEST_POLL;
    int64_t wait_end = now() + wait;
    request->may_wait = !(arguments->flags & KV_WATCH_NO_WAIT);
    /* Without a position, a retry would skip the changes that were made during the first attempt. */
    if (arguments->position.revision == 0)
        arguments->flags |= KV_WATCH_NO_WAIT;
    if (!(arguments->flags & KV_WATCH_NO_WAIT)) {
        request->poll_end = wait_end;
        store->deadline += wait;
    }
    int code = request->may_wait ? wait_for_events(store, request, wait_end) : call_nodes(store, request);
    bool is_interrupted = code == INTERRUPTED || (code == KV_UNAVAILABLE && store->interruption.has_request);
    return is_interrupted ? reply_without_events(store, request) : code;
}

/* ------------------------------------------------------------------------------- any procedure */

static bool has_write(const kv_operation *operations, u_int count)
{
    for (u_int i = 0; i < count; i++)
        if (operations[i].kind != KV_OPERATION_RANGE)
            return true;
    return false;
}

/* Return whether executing a call twice could do harm. Renewing a lease twice does none. */
static bool is_write(unsigned procedure, const kv_txn_op *txn)
{
    if (procedure == KV_TXN)
        return has_write(txn->success.success_val, txn->success.success_len) ||
               has_write(txn->failure.failure_val, txn->failure.failure_len);
    return procedure == KV_PUT || procedure == KV_DELETE || procedure == KV_COMPACT ||
           procedure == KV_LEASE_GRANT || procedure == KV_LEASE_REVOKE;
}

int store_call(kv_store *store, unsigned procedure, const void *arguments, void **reply)
{
    struct request request = {.procedure = procedure};
    memcpy(&request.arguments, arguments, PROCEDURES[procedure].arguments_size);
    set_session(&request.arguments.header, (kv_session_open_ok) {0}, 0);
    *reply = NULL;
    size_t size = xdr_sizeof(PROCEDURES[procedure].encode, &request.arguments);
    if (size == 0 || size > KV_REQUEST_MAX)
        return store_fail(store, KV_TOO_LARGE, "an argument is too large, or NULL; see the limits in kv.x");
    if (store->deadline == 0)
        store->deadline = now() + store->timeout;
    request.is_write = is_write(procedure, &request.arguments.txn.txn);
    int code = request.is_write ? write_in_session(store, &request)
             : procedure == KV_WATCH ? watch(store, &request) : call_nodes(store, &request);
    if (request.reply && ((any_reply *) request.reply)->result.code == code && !is_transient(code))
        *reply = request.reply;
    else
        free(request.reply);
    return code;
}

/* Return whether a caller's header names no other cluster or namespace than the store's. */
static bool is_for_store(const kv_store *store, const kv_request_header *header)
{
    const char *name = header->name_space.name_space_val;
    u_int size = header->name_space.name_space_len;
    return (header->cluster_id == 0 || header->cluster_id == store->cluster.id) &&
           (size == 0 || (name != NULL && size == strlen(store->name_space) &&
                          memcmp(name, store->name_space, size) == 0));
}

int kv_store_call(kv_store *store, unsigned procedure, const void *arguments, void **reply)
{
    if (reply != NULL)
        *reply = NULL;
    int code = store_begin(store, arguments != NULL && reply != NULL);
    if (code == KV_OK && (procedure == 0 || procedure >= sizeof PROCEDURES / sizeof *PROCEDURES))
        code = store_fail(store, KV_INVALID, "procedure %u is not in this library; upgrade it", procedure);
    if (code == KV_OK && !is_for_store(store, arguments))
        code = store_fail(store, KV_INVALID, "the header names another cluster or namespace; set those "
                          "as options of kv_store_open");
    if (code != KV_OK)
        return code;
    store->interruption.has_request = store->interruption.has_signal = false;
    return store_call(store, procedure, arguments, reply);
}
