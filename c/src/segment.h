/* The shared memory in which a node publishes its hot keys. See docs/store/hotcache-layout.md. */
#ifndef SEGMENT_H
#define SEGMENT_H

#include "codes.h"

typedef uint64_t word;

/* The words of DATA's header, and the counters in a lane of STATS. */
enum { LAYOUT = 1, CLUSTER = 3, NODE, BUCKETS, WAYS, SLOT_BYTES, PRIME, FACTOR, EPOCH, HEADER_WORDS,
       GATE = 64, KNOWN_AT = 80, ALIVE_UNTIL = 88, STATE = 112, FINGERPRINTS = 512 };
enum { HITS, MISSES, FALLBACKS };

struct segment {
    const word *data; /* NULL unless it is open */
    word *stats, *lane;
    word header[HEADER_WORDS]; /* a verified copy, so that damage cannot change any bounds */
    size_t slot_count, data_bytes, stats_bytes;
    word fingerprint;        /* of the last name; set it to 0 before you read another */
    word *copy;              /* of the slot that was read last */
    const word *copied_slot; /* NULL unless the copy is intact */
    const uint32_t (*crc_table)[256];
    char path[TEXT_BYTES]; /* of STATS; empty once we have seen that it was removed */
};

/* How recent a segment must be for a read. */
struct freshness {
    unsigned max_age_ms;
    uint64_t min_revision; /* 0 for any */
    int64_t min_known_at;  /* before this time, the segment's revision proves nothing */
};

extern const char SEGMENT_NOT_HERE[];

/* Open the segment in a node's status into a zeroed struct. Return why that failed, or NULL. */
const char *segment_open(struct segment *segment, const kv_status_reply *reply);
void segment_close(struct segment *segment);

/*
 * Look up a name: the namespace's length, the namespace and the key. Return the reason for a miss, or
 * NULL. After a hit, the value of `item` is NULL if the key does not exist.
 */
const char *segment_read(struct segment *segment, const struct freshness *freshness, const uint8_t *name,
                         size_t size, kv_item *item);
bool segment_has_room(const struct segment *segment, size_t size);
void segment_count(struct segment *segment, int counter);

/* Return KNOWN_AT or ALIVE_UNTIL, or 0 if there is no segment or the seal is wrong. */
int64_t segment_time(const struct segment *segment, int index);

#endif
