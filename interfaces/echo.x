/*
 * Sends arbitrary bytes to a server and back. `ipc_suite benchmark` measures this service.
 */

typedef opaque message<>;

program ECHO_PROG {
    version ECHO_V1 {
        /* Return the server's reply, which is empty if it has none. */
        message SEND(message) = 1;
    } = 1;
} = 0x31230020;
