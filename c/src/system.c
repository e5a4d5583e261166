#include "system.h"

#include <errno.h>
#include <poll.h>
#include <pthread.h>
#include <sys/random.h>
#include <unistd.h>

int wait_for(int fd, short events, int64_t deadline)
{
    int64_t time = now(), rest = MAX(deadline - time, 0);
    struct timespec timeout = {rest / SECOND, rest % SECOND};
    int count = ppoll(&(struct pollfd) {fd, events, 0}, 1, &timeout, NULL);
    return count > 0 ? 0 : count == 0 ? ETIMEDOUT : errno;
}

uint64_t random_number(void)
{
    uint64_t number;
    if (getrandom(&number, sizeof number, GRND_NONBLOCK) == sizeof number)
        return number;
    return (now() ^ process_identity() << 40) * 0x9E3779B97F4A7C15; /* the host has just booted */
}

static uint32_t fork_depth;

static void count_fork(void)
{
    fork_depth++;
}

static void watch_forks(void)
{
    pthread_atfork(NULL, NULL, count_fork);
}

/* Neither half is enough: a descendant can get a recycled pid, and _Fork runs no handlers. */
uint64_t process_identity(void)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, watch_forks);
    return (uint64_t) fork_depth << 32 | (uint32_t) getpid();
}
