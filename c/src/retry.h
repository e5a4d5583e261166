/*
 * One call with all its attempts: which node to try, for how long, and when to give up. The rules are
 * those of kvstore/client/calls/retry.py, and tests/kvstore/contract keeps the two together.
 */
#ifndef RETRY_H
#define RETRY_H

#include "client.h"

#define OPAQUE(bytes, size) {(size), (char *) (bytes)} /* the initializer of an opaque<> */
#define RESULT(name, reply) (&((kv_##name##_reply *) (reply))->result.kv_##name##_result_u)

bool is_known_procedure(unsigned procedure);

/* Call a known procedure with retries until `client->deadline`. The reply is as in kv_store_call.h. */
int retry_call(struct client *client, unsigned procedure, const void *arguments, void **reply);

#endif
