/*
 * A watch that has ended early, and that the next call with the same arguments continues. Starting anew
 * would cost a connection and a login, and the node would search the same revisions again. With a timer
 * signal, it might never get to the end of them.
 */
#ifndef SUSPENSION_H
#define SUSPENSION_H

#include "plan.h"

/* If the watch's poll is still at a node, the cluster's spare connection has it. */
struct suspension {
    bool is_active;
    char *arguments; /* encoded; NULL without memory */
    size_t size;
    uint64_t process;
    int64_t time;
    struct plan plan;
    char error[TEXT_BYTES]; /* of its last attempt */
    int64_t catch_up_until; /* a while after a poll was dropped, because the next watch was another */
};

void suspend_watch(struct suspension *suspension, struct cluster *cluster, const kv_watch_args *arguments,
                   const struct plan *plan, const char *error);

/* Restore the suspended watch and its plan, if it's the same and still of use. Otherwise, drop it. */
bool resume_watch(struct suspension *suspension, struct cluster *cluster, const kv_watch_args *arguments,
                  int64_t poll_end, struct plan *plan);

#endif
