#include "plan.h"

struct plan first_plan(const struct cluster *cluster)
{
    return (struct plan) {.round_time = MAX(FIRST_ROUND, 4 * cluster->latency), .pause = FIRST_PAUSE};
}

/* A name for several nodes has failed only if all of them have. */
bool have_all_failed(const struct cluster *cluster, const struct plan *plan)
{
    for (size_t i = 0; i < cluster->node_count; i++)
        if (cluster->nodes[i].host[0] != '\0' && plan->failures[i] < cluster->nodes[i].peer_count)
            return false;
    return true;
}

/*
 * Members come last, and only one that doesn't reply gets a turn in each round, because their addresses
 * may be valid only in their network.
 */
bool choose_next_node(struct cluster *cluster, struct plan *plan)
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

/* The pause has jitter, so that clients don't all retry at once. */
void schedule_round(struct plan *plan)
{
    int64_t jitter = random_number() % 1000;
    plan->round_start = now() + MAX(plan->requested_pause / 1000 * (1000 + jitter),
                                    plan->pause / 1000 * (500 + jitter));
    plan->round_time = MIN(plan->round_time * 2, LONGEST_ROUND);
    plan->pause = MIN(plan->pause * 2, LONGEST_PAUSE);
    plan->requested_pause = plan->has_tried_member = 0;
    memset(plan->attempts, 0, sizeof plan->attempts);
}
