#include "system.h"

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <sys/random.h>
#include <unistd.h>

int wait_for(struct pollfd *entries, nfds_t count, int64_t deadline)
{
    int64_t time = now(), rest = MAX(deadline - time, 0);
    struct timespec timeout = {rest / SECOND, rest % SECOND};
    int ready_count = ppoll(entries, count, &timeout, NULL);
    return ready_count > 0 ? 0 : ready_count == 0 ? ETIMEDOUT : errno;
}

int avoid_standard_streams(int fd)
{
    if (fd < 0 || fd > STDERR_FILENO)
        return fd;
    int moved_fd = fcntl(fd, F_DUPFD_CLOEXEC, STDERR_FILENO + 1);
    close(fd);
    return moved_fd;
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
