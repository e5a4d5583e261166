#include "socket.h"

#include <errno.h>
#include <limits.h>
#include <linux/sockios.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <unistd.h>

#define SEND_CHECK_INTERVAL (10 * MILLISECOND) /* so that we know when a large call has left */
#define SMALL_CALL_MAX 4096 /* bytes that we send without checking that they have left */
#define LATE_READS_MAX 4096 /* enough for a reply that arrived while this process was stopped */

static ino_t socket_inode(int fd)
{
    struct stat file;
    return fstat(fd, &file) == 0 && S_ISSOCK(file.st_mode) ? file.st_ino : 0;
}

int socket_open(struct socket *sock, const void *peer, socklen_t size, int64_t deadline)
{
    sa_family_t family;
    memcpy(&family, peer, sizeof family);
    int fd = avoid_standard_streams(socket(family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0));
    if (fd < 0)
        return errno;
    int error = connect(fd, (const struct sockaddr *) peer, size) == 0 ? 0 : errno;
    if (error == EINPROGRESS &&
        (error = wait_in_call(sock->limits.interruption, fd, POLLOUT, deadline, false)) == 0 &&
        getsockopt(fd, SOL_SOCKET, SO_ERROR, &error, &(socklen_t) {sizeof error}) != 0)
        error = errno;
    if (error != 0) {
        close(fd);
        return error;
    }
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int) {1}, sizeof(int));
    sock->fd = fd;
    sock->inode = socket_inode(fd);
    sock->process = process_identity();
    return 0;
}

void socket_close(struct socket *sock)
{
    /* A daemon closes the descriptors that it inherits, so this number may belong to another file. */
    if (sock->process != 0 && socket_inode(sock->fd) == sock->inode)
        close(sock->fd);
    sock->process = 0;
}

void socket_begin_call(struct socket *sock, size_t size)
{
    sock->stall_time = MIN(now() + sock->limits.silence_timeout, sock->limits.deadline);
    sock->undelivered = size > SMALL_CALL_MAX ? INT_MAX : 0;
}

/* Return whether a large call is still leaving the kernel's buffer, as it does on a slow link. */
static bool is_still_sending(struct socket *sock)
{
    int before = sock->undelivered;
    return before > 0 && ioctl(sock->fd, SIOCOUTQ, &sock->undelivered) == 0 &&
           sock->undelivered < before && now() < sock->limits.deadline;
}

int socket_transfer(struct socket *sock, short direction, void *bytes, int size, struct failure *failure)
{
    const struct limits *limits = &sock->limits;
    int fd = sock->fd, error = direction == POLLIN ? EAGAIN : 0;
    for (;;) {
        int64_t check_time = sock->undelivered > 0 ? now() + SEND_CHECK_INTERVAL : INT64_MAX;
        int64_t wait_end = MIN(sock->stall_time, check_time);
        if (error == EAGAIN)
            error = wait_in_call(limits->interruption, fd, direction, wait_end, false);
        ssize_t count = -1;
        if (error == 0) {
            count = direction == POLLIN ? recv(fd, bytes, size, 0) : send(fd, bytes, size, MSG_NOSIGNAL);
            error = count > 0 ? 0 : count == 0 ? ECONNRESET : errno == EINTR ? EAGAIN : errno;
        }
        int64_t time = now();
        bool is_late = direction == POLLIN && time > limits->deadline;
        sock->late_reads = is_late ? sock->late_reads + 1 : 0;
        if (sock->late_reads > LATE_READS_MAX) {
            error = ETIMEDOUT; /* an endless reply */
        } else if (count > 0 || (error == ETIMEDOUT && is_still_sending(sock))) {
            sock->stall_time = MIN(time + limits->silence_timeout, limits->deadline);
            if (count > 0)
                return count;
            error = EAGAIN;
        } else if (error == ETIMEDOUT && time >= check_time && time < sock->stall_time) {
            error = EAGAIN;
        }
        if (error != EAGAIN) {
            fail(failure, KV_UNAVAILABLE, "no reply: %s", strerror(error));
            return -1;
        }
    }
}
