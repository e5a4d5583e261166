/* Clocks, waiting, randomness and forks. All times in the library are nanoseconds. */
#ifndef SYSTEM_H
#define SYSTEM_H

#include <poll.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/param.h> /* MIN and MAX */
#include <time.h>

#define MILLISECOND INT64_C(1000000)
#define SECOND (1000 * MILLISECOND)

/* This clock keeps running while the machine is suspended, and a node's segment uses it too. */
static inline int64_t now(void)
{
    struct timespec time;
    clock_gettime(CLOCK_BOOTTIME, &time);
    return time.tv_sec * SECOND + time.tv_nsec;
}

/* Convert a caller's duration. The limit of 30 years keeps sums from overflowing. */
static inline int64_t from_ms(uint64_t duration_ms)
{
    return (int64_t) MIN(duration_ms, UINT64_C(1000000000000)) * MILLISECOND;
}

/* Wait for an event of any entry. Return 0, ETIMEDOUT, EINTR or another errno. */
int wait_for(struct pollfd *entries, nfds_t count, int64_t deadline);

/* Return a new descriptor, moved if the program might print to its number. An error passes through. */
int avoid_standard_streams(int fd);

uint64_t random_number(void);

/* Return a number that differs from that of this process's ancestors, and is never 0. */
uint64_t process_identity(void);

#endif
