/* The leases behind TTLs, registrations and locks. */
#ifndef LEASES_H
#define LEASES_H

#include "client.h"

/* The highest bits of an id. */
#define ORDINARY_LEASE UINT64_C(0x4000000000000000)
#define LEASE_OF_KEYS UINT64_C(0x6000000000000000) /* which ends with its last key */

#define ABANDON_TIMEOUT (500 * MILLISECOND) /* so that an outage hardly delays an error or an interrupt */

/* A lease lasts for at least `ttl` from `sent_at`, when its grant or last renewal was first sent. */
struct lease {
    uint64_t id;
    int64_t ttl, sent_at;
};

/* Grant a lease with a random id of this `kind`. The cluster may choose a longer TTL. */
int lease_grant(struct client *client, uint64_t kind, uint64_t ttl_ms, struct lease *lease);

int lease_renew(struct client *client, struct lease *lease);
int lease_revoke(struct client *client, uint64_t id);

/* Try to revoke the lease of an operation that has failed, and keep the error of that operation. */
void lease_abandon(struct client *client, uint64_t id, int64_t timeout);

#endif
