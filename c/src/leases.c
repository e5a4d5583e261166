#include "leases.h"

#include "retry.h"

int lease_grant(struct client *client, uint64_t kind, uint64_t ttl_ms, struct lease *lease)
{
    *lease = (struct lease) {random_number() >> 3 | kind, from_ms(ttl_ms), now()};
    kv_lease_grant_args arguments = {.ttl_ms = ttl_ms, .lease = lease->id};
    void *reply;
    int code = retry_call(client, KV_LEASE_GRANT, &arguments, &reply);
    if (code == KV_OK)
        lease->ttl = from_ms(RESULT(lease_grant, reply)->ok.ttl_ms);
    free(reply);
    client->may_have_happened = false; /* that is about keys */
    /* The id is random, so if it exists, an earlier attempt has granted it. */
    return code == KV_LEASE_EXISTS ? client_succeed(client) : code;
}

int lease_renew(struct client *client, struct lease *lease)
{
    int64_t sent_at = now();
    kv_lease_keepalive_args arguments = {.lease = lease->id};
    void *reply;
    int code = retry_call(client, KV_LEASE_KEEPALIVE, &arguments, &reply);
    if (code == KV_OK)
        *lease = (struct lease) {lease->id, from_ms(RESULT(lease_keepalive, reply)->ok.ttl_ms), sent_at};
    free(reply);
    return code;
}

int lease_revoke(struct client *client, uint64_t id)
{
    void *reply;
    int code = retry_call(client, KV_LEASE_REVOKE, &(kv_lease_revoke_args) {.lease = id}, &reply);
    free(reply);
    return code;
}

void lease_abandon(struct client *client, uint64_t id, int64_t timeout)
{
    char error[TEXT_BYTES];
    strcpy(error, client->error);
    client->deadline = now() + MIN(client->timeout, timeout);
    lease_revoke(client, id);
    client->may_have_happened = false;
    strcpy(client->error, error);
}
