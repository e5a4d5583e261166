#include "interruption.h"

#include <errno.h>
#include <poll.h>
#include <sys/eventfd.h>
#include <unistd.h>

/* Without an owner, process_identity may still have to set itself up, which a signal handler must not do. */
static bool has_own_fd(const struct interruption *interruption)
{
    uint64_t owner = atomic_load(&interruption->owner);
    return owner != 0 && owner == process_identity();
}

/*
 * A child needs its own descriptor, or it would share its wake-ups with its parent. It leaves the inherited
 * one open, because it may have reused that number, and all eventfds look alike. If the process has no
 * descriptor left, a watch still notices a request, but only when its current wait ends.
 */
void interruption_prepare(struct interruption *interruption)
{
    if (has_own_fd(interruption))
        return;
    interruption->fd = avoid_standard_streams(eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK));
    atomic_store(&interruption->owner, interruption->fd >= 0 ? process_identity() : 0);
}

void interruption_close(struct interruption *interruption)
{
    if (has_own_fd(interruption))
        close(interruption->fd);
}

/* A watch sets `owner` before it reads the flag, so either it sees the flag, or this sees its descriptor. */
void interruption_request(struct interruption *interruption)
{
    int error = errno;
    atomic_store(&interruption->is_pending, true);
    if (has_own_fd(interruption))
        eventfd_write(interruption->fd, 1);
    errno = error;
}

bool interruption_take(struct interruption *interruption)
{
    return interruption->has_request |= atomic_exchange(&interruption->is_pending, false);
}

static int wait_in_watch(struct interruption *interruption, struct pollfd entry, int64_t deadline,
                         bool ends_on_signal)
{
    struct pollfd entries[] = {entry, {interruption->fd, POLLIN, 0}};
    while (!interruption_take(interruption)) {
        /* After a signal, still report what is due, or a stream of signals would hide it. */
        bool is_last_look = ends_on_signal && interruption->has_signal;
        int error = wait_for(entries, 2, is_last_look ? 0 : deadline);
        if (error == EINTR)
            interruption->has_signal = !interruption->is_acquiring;
        else if (error != 0 || entries[0].revents != 0)
            return error == ETIMEDOUT && is_last_look && now() < deadline ? EINTR : error;
        else if (eventfd_read(interruption->fd, &(eventfd_t) {0}) != 0)
            entries[1].fd = -1; /* the application has closed it */
    }
    return EINTR;
}

int wait_in_call(struct interruption *interruption, int fd, short events, int64_t deadline,
                 bool ends_on_signal)
{
    struct pollfd entry = {fd, events, 0};
    if (interruption != NULL)
        return wait_in_watch(interruption, entry, deadline, ends_on_signal);
    int error;
    while ((error = wait_for(&entry, 1, deadline)) == EINTR)
        continue;
    return error;
}
