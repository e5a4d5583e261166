/*
 * A node and a clock in the process itself, so that a fuzzer is fast and its runs are repeatable.
 * test_c_fuzzers.py lists the functions to wrap.
 *
 * A script has one step for each call that the node gets. Each begins with SEPARATOR, an action and a
 * number, and the rest is the reply. Once the steps are used up, the node is silent.
 */
#include <stddef.h>
#include <stdint.h>

#define SEPARATOR "STEP"
#define MILLISECONDS INT64_C(1000000)

enum action {
    ANSWER,          /* add the record mark and the call's xid */
    ANSWER_PREVIOUS, /* the same with the xid of the call before, as after a probe */
    FRAGMENT,        /* answer in fragments of `number` bytes */
    TRICKLE,         /* answer with one byte after each `number` milliseconds */
    REPEAT,          /* answer this and all later calls in the same way */
    SEND,            /* send the bytes as they are */
    FLOOD,           /* send them again and again */
    CLOSE,           /* send them, and close the connection */
    SIGNAL,          /* stay silent, but interrupt the wait */
    REFUSE,          /* close the connection, and refuse the next `number` */
    ACTION_COUNT
};

struct bytes {
    uint8_t *data;
    size_t size;
};

extern int64_t fake_time;
extern int open_sockets;

/* Set the clock back, and follow a script. Return the number of its steps. */
size_t follow_script(const uint8_t *script, size_t size);

/* From now on, answer each call with its `healthy_reply`. What was sent before is still on its way. */
void recover(void);

/* Return the contents of the file reply-PROGRAM-PROCEDURE, which is read once. */
struct bytes *healthy_reply(uint32_t program, uint32_t procedure);
struct bytes read_file(const char *path);
