/*
 * The two ways to end a watch early: kv_store_interrupt, and a signal that the watching thread handles.
 * Only the first ends the wait for a lock, which would otherwise lose its place at each tick of a timer.
 */
#ifndef INTERRUPTION_H
#define INTERRUPTION_H

#include <stdatomic.h>

#include "system.h"

struct interruption {
    /* Shared with other threads and with signal handlers. */
    atomic_bool is_pending; /* a request that no watch has taken yet */
    _Atomic uint64_t owner; /* the process that has made `fd`, or 0 */
    int fd;                 /* an eventfd, which wakes the watch */

    /* What has happened during the current public function. */
    bool has_request, has_signal;
    bool is_acquiring; /* it waits for a lock, so a request ends any call, and signals don't count */
};

void interruption_prepare(struct interruption *interruption);
void interruption_close(struct interruption *interruption);

/* This is the only function here that other threads and signal handlers may call. */
void interruption_request(struct interruption *interruption);

/* Take a pending request. Return whether the current public function has had one. */
bool interruption_take(struct interruption *interruption);

/*
 * Wait for an event, or only for the time if `fd` is -1. Return 0, ETIMEDOUT or another errno.
 *
 * Without an `interruption`, which only watches and locks have, nothing ends the wait early. With one, a
 * request ends it with EINTR, and so does a signal if `ends_on_signal`, even one from before this wait.
 */
int wait_in_call(struct interruption *interruption, int fd, short events, int64_t deadline,
                 bool ends_on_signal);

#endif
