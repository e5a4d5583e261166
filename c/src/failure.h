/* Why a call to one node has failed. The layer that notices first knows the cause, so its text stays. */
#ifndef FAILURE_H
#define FAILURE_H

#include "codes.h"

struct failure {
    int code; /* KV_OK until something fails */
    char text[TEXT_BYTES];
};

/* Record a failure, unless a lower layer already has. Return false. */
bool fail(struct failure *failure, int code, const char *format, ...) __attribute__((format(printf, 3, 4)));

#endif
