/*
 * VXI-11, the TCP/IP Instrument Protocol, revision 1.0. It carries commands, replies, locks and
 * service requests for laboratory instruments.
 *
 * Create a link first; on a single-device instrument, the device name is "inst0". Set WRITE_END on
 * the last write of each command. Timeouts are in milliseconds.
 */

/* Error codes. An instrument may return others. */
const NO_ERROR = 0;
const SYNTAX_ERROR = 1;
const DEVICE_NOT_ACCESSIBLE = 3;
const INVALID_LINK = 4;
const PARAMETER_ERROR = 5;
const CHANNEL_NOT_ESTABLISHED = 6;
const OPERATION_NOT_SUPPORTED = 8;
const OUT_OF_RESOURCES = 9;
const LOCKED_BY_ANOTHER_LINK = 11;
const NO_LOCK_HELD = 12;
const IO_TIMEOUT = 15;
const IO_ERROR = 17;
const INVALID_ADDRESS = 21;
const ABORTED = 23;
const CHANNEL_ALREADY_ESTABLISHED = 29;

/* Flag: wait up to lock_timeout for another link to release its lock. */
const WAIT_FOR_LOCK = 1;

/* Write flag: the command is complete. */
const WRITE_END = 8;

/* Read flag: stop after the `terminator` character. */
const USE_TERMINATOR = 128;

/* Reasons why a read ended. */
const READ_COUNT_REACHED = 1;
const READ_TO_TERMINATOR = 2;
const READ_TO_END = 4;

struct link_request {
    int client;
    bool lock;
    unsigned int lock_timeout;
    string device<>;
};

struct link_answer {
    int error;
    int link;
    unsigned int abort_port; /* of DEVICE_ASYNC, over TCP */
    unsigned int max_write; /* maximum bytes per write */
};

struct write_request {
    int link;
    unsigned int timeout;
    unsigned int lock_timeout;
    int flags;
    opaque data<>;
};

struct write_answer {
    int error;
    unsigned int size;
};

struct read_request {
    int link;
    unsigned int size;
    unsigned int timeout;
    unsigned int lock_timeout;
    int flags;
    int terminator;
};

struct read_answer {
    int error;
    int reason;
    opaque data<>;
};

struct device_request {
    int link;
    int flags;
    unsigned int lock_timeout;
    unsigned int timeout;
};

struct status_answer {
    int error;
    unsigned char status; /* the status byte of IEEE 488.1 */
};

struct lock_request {
    int link;
    int flags;
    unsigned int lock_timeout;
};

/* Enables or disables service requests. The instrument includes `handle` in each one. */
struct service_request_switch {
    int link;
    bool enable;
    opaque handle<40>;
};

/* A command for the interface itself, such as a GPIB bus. */
struct command_request {
    int link;
    int flags;
    unsigned int timeout;
    unsigned int lock_timeout;
    int command;
    bool network_order;
    int item_size;
    opaque data<>;
};

struct command_answer {
    int error;
    opaque data<>;
};

enum channel_transport { CHANNEL_TCP = 0, CHANNEL_UDP = 1 };

/* Address of the client's DEVICE_INTR server, which the instrument connects to. */
struct interrupt_channel {
    unsigned int host; /* IPv4 */
    unsigned short port;
    unsigned int program_number;
    unsigned int version_number;
    channel_transport transport;
};

struct service_request {
    opaque handle<>;
};

program DEVICE_CORE {
    version DEVICE_CORE_1 {
        link_answer CREATE_LINK(link_request) = 10;
        write_answer DEVICE_WRITE(write_request) = 11;
        read_answer DEVICE_READ(read_request) = 12;
        status_answer DEVICE_READSTB(device_request) = 13;
        int DEVICE_TRIGGER(device_request) = 14;
        int DEVICE_CLEAR(device_request) = 15;
        int DEVICE_REMOTE(device_request) = 16;
        int DEVICE_LOCAL(device_request) = 17;
        int DEVICE_LOCK(lock_request) = 18;
        int DEVICE_UNLOCK(int) = 19;
        int DEVICE_ENABLE_SRQ(service_request_switch) = 20;
        command_answer DEVICE_DOCMD(command_request) = 22;
        int DESTROY_LINK(int) = 23;
        int CREATE_INTR_CHAN(interrupt_channel) = 25;
        int DESTROY_INTR_CHAN(void) = 26;
    } = 1;
} = 0x0607AF;

/* Uses a separate connection, so that it can abort a DEVICE_CORE call in progress. */
program DEVICE_ASYNC {
    version DEVICE_ASYNC_1 {
        int DEVICE_ABORT(int) = 1;
    } = 1;
} = 0x0607B0;

/* Served by the client, called by the instrument. */
program DEVICE_INTR {
    version DEVICE_INTR_1 {
        void DEVICE_INTR_SRQ(service_request) = 30;
    } = 1;
} = 0x0607B1;
