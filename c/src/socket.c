/*
 * The bytes of a connection, with timeouts. libtirpc's clients don't suit a library: they raise SIGPIPE,
 * block all signals while they wait, and take global locks, on which a forked child can hang.
 */

#include <errno.h>
#include <linux/sockios.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "connection.h"

#define SEND_CHECK_INTERVAL (10 * MILLISECOND) /* so that we know when a large call has left */
#define LATE_READS_MAX 4096 /* enough for a reply that arrived while this process was stopped */

static ino_t socket_inode(int fd)
{
    struct stat file;
    return fstat(fd, &file) == 0 && S_ISSOCK(file.st_mode) ? file.st_ino : 0;
}

int socket_open(struct connection *connection, const void *peer, socklen_t size, int64_t deadline)
{
    sa_family_t family;
    memcpy(&family, peer, sizeof family);
    int fd = avoid_standard_streams(socket(family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0));
    if (fd < 0)
        return errno;
    int error = connect(fd, (const struct sockaddr *) peer, size) == 0 ? 0 : errno;
    if (error == EINPROGRESS &&
        (error = wait_in_call(connection->limits.interruption, fd, POLLOUT, deadline, false)) == 0 &&
        getsockopt(fd, SOL_SOCKET, SO_ERROR, &error, &(socklen_t) {sizeof error}) != 0)
        error = errno;
    if (error != 0) {
        close(fd);
        return error;
    }
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int) {1}, sizeof(int));
    connection->fd = fd;
    connection->inode = socket_inode(fd);
    connection->process = process_identity();
    connection->input_start = connection->input_end = connection->probe_count = 0;
    return 0;
}

void socket_close(struct connection *connection)
{
    tls_end(connection);
    /* A daemon closes the descriptors that it inherits, so this number may belong to another file. */
    if (connection->process != 0 && socket_inode(connection->fd) == connection->inode)
        close(connection->fd);
    connection->process = connection->suspended_poll_end = 0;
    connection->address = NULL;
}

/* Return whether a large call is still leaving the kernel's buffer, as it does on a slow link. */
static bool is_still_sending(struct connection *connection)
{
    int before = connection->undelivered;
    return before > 0 && ioctl(connection->fd, SIOCOUTQ, &connection->undelivered) == 0 &&
           connection->undelivered < before && now() < connection->limits.deadline;
}

int socket_transfer(struct connection *connection, short direction, void *bytes, int size)
{
    const struct limits *limits = &connection->limits;
    int fd = connection->fd, error = direction == POLLIN ? EAGAIN : 0;
    for (;;) {
        int64_t check_time = connection->undelivered > 0 ? now() + SEND_CHECK_INTERVAL : INT64_MAX;
        int64_t wait_end = MIN(connection->stall_time, check_time);
        if (error == EAGAIN)
            error = wait_in_call(limits->interruption, fd, direction, wait_end, false);
        ssize_t count = -1;
        if (error == 0) {
            count = direction == POLLIN ? recv(fd, bytes, size, 0) : send(fd, bytes, size, MSG_NOSIGNAL);
            error = count > 0 ? 0 : count == 0 ? ECONNRESET : errno == EINTR ? EAGAIN : errno;
        }
        int64_t time = now();
        bool is_late = direction == POLLIN && time > limits->deadline;
        connection->late_reads = is_late ? connection->late_reads + 1 : 0;
        if (connection->late_reads > LATE_READS_MAX) {
            error = ETIMEDOUT; /* an endless reply */
        } else if (count > 0 || (error == ETIMEDOUT && is_still_sending(connection))) {
            connection->stall_time = MIN(time + limits->silence_timeout, limits->deadline);
            if (count > 0)
                return count;
            error = EAGAIN;
        } else if (error == ETIMEDOUT && time >= check_time && time < connection->stall_time) {
            error = EAGAIN;
        }
        if (error != EAGAIN) {
            connection_fail(connection, KV_UNAVAILABLE, "no reply: %s", strerror(error));
            return -1;
        }
    }
}

static int transfer(struct connection *connection, short direction, void *bytes, size_t size)
{
    return (connection->tls ? tls_transfer : socket_transfer)(connection, direction, bytes, size);
}

bool socket_read(struct connection *connection, void *bytes, size_t size)
{
    for (size_t done = 0; done < size;) {
        char *target = (char *) bytes + done;
        int count = MIN(connection->input_end - connection->input_start, size - done);
        if (count > 0) {
            memcpy(target, connection->input + connection->input_start, count);
            connection->input_start += count;
        } else if (size - done >= sizeof connection->input) {
            count = transfer(connection, POLLIN, target, size - done);
        } else {
            int filled = transfer(connection, POLLIN, connection->input, sizeof connection->input);
            connection->input_start = 0;
            connection->input_end = MAX(filled, 0);
            count = MIN(filled, 0);
        }
        if (count < 0)
            return false;
        done += count;
    }
    return true;
}

bool socket_write(struct connection *connection, void *bytes, size_t size)
{
    connection->undelivered = size > sizeof connection->input ? INT_MAX : 0;
    for (int sent = 0, count; (size_t) sent < size; sent += count)
        if ((count = transfer(connection, POLLOUT, (char *) bytes + sent, size - sent)) < 0)
            return false;
    return true;
}
