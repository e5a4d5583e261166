/* The order in which a call tries the nodes, and the pauses between its rounds. */
#ifndef PLAN_H
#define PLAN_H

#include "cluster.h"

#define FIRST_ROUND (1500 * MILLISECOND) /* for each node; it doubles with each round */
#define LONGEST_ROUND (65 * SECOND)      /* a node gives up after a minute */
#define FIRST_PAUSE (10 * MILLISECOND)   /* between rounds; it doubles, too */
#define LONGEST_PAUSE (500 * MILLISECOND)

/* The attempts of a call so far. In each round, every node gets one. */
struct plan {
    int64_t round_time, pause, requested_pause;
    int64_t round_start; /* when the pause before this round ends */
    int64_t wasted_time; /* by attempts at the current node that kv_store_interrupt has cut short */
    bool has_tried_member;
    uint8_t attempts[NODES_MAX]; /* in this round */
    uint8_t failures[NODES_MAX]; /* lasting ones, in a row */
};

struct plan first_plan(const struct cluster *cluster);
bool have_all_failed(const struct cluster *cluster, const struct plan *plan);

/* Move on to the next node, and return whether it is new in this round. */
bool choose_next_node(struct cluster *cluster, struct plan *plan);

/* Give every node another attempt, with more time, from `round_start` on. */
void schedule_round(struct plan *plan);

#endif
