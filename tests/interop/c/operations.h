/* A call of each public function of the C library, for tests that disturb them all in turn. */
#include <stdio.h>

#include "kv_store_call.h"

#define CHECK(condition) \
    ((condition) ? (void) 0 : (fprintf(stderr, "%s:%d: %s\n", __FILE__, __LINE__, #condition), abort()))

enum { LEASE = 77 }; /* that the procedures for leases use */

struct operation {
    const char *name;
    int (*run)(kv_store *store);     /* checks the results against the code, and frees them */
    int (*prepare)(kv_store *store); /* may be NULL */
    int code;                        /* of an undisturbed run after `prepare` */
    bool is_write;                   /* even if it changes nothing */
};

extern const struct operation OPERATIONS[];
extern const size_t OPERATION_COUNT;
extern uint64_t watch_ms;

/* Run an operation, and check what the header guarantees for every call. */
int run_operation(const struct operation *operation, kv_store *store);
