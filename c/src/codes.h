/* The codes of the library, with the public headers and kv.x, which define most of them. */
#ifndef CODES_H
#define CODES_H

#include <stdlib.h>

#include "kv.h"

#pragma GCC visibility push(default) /* only these functions are exported */
#include "kv_store_call.h"
#pragma GCC visibility pop

/* Codes that stay inside the library. */
enum {
    INTERRUPTED = -100, /* a watch, or the wait for a lock, has ended early */
    TLS_FAILED,         /* KV_DENIED, but only for this node */
    TOO_SLOW            /* KV_UNAVAILABLE, because calls take too long for a lock's TTL */
};

enum { TEXT_BYTES = KV_TEXT_MAX + 512 }; /* for a text that explains a code */

#endif
