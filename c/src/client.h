/* What the calls of one store share: the session, the required revision and the last outcome. */
#ifndef CLIENT_H
#define CLIENT_H

#include "cluster.h"
#include "interruption.h"
#include "suspension.h"

struct client {
    int64_t timeout;
    unsigned max_age_ms;
    uint64_t min_revision;      /* for reads with a maximum age */
    int64_t required_at;        /* when a revision was last required */
    kv_session_open_ok session; /* zero until a write needs one */
    uint64_t session_owner, sequence;

    /* The current or the last call. */
    int64_t deadline;
    bool may_have_happened;
    bool has_tls_failed; /* with every node, which the caller sees as KV_DENIED */
    char error[TEXT_BYTES];

    struct interruption interruption;
    struct suspension suspension;
    struct cluster cluster;
};

void client_close(struct client *client);

/* Set the error of the current call. Return `code`. */
int client_fail(struct client *client, int code, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

static inline int fail_without_memory(struct client *client)
{
    return client_fail(client, KV_NO_MEMORY, "out of memory for the result; free some, and retry");
}

static inline int client_succeed(struct client *client)
{
    client->error[0] = '\0';
    return KV_OK;
}

/* Make all later reads with a maximum age reflect this revision. */
void client_require_revision(struct client *client, uint64_t revision);

#endif
