#include "segment.h"

#include <endian.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "checksums.h"
#include "codec.h"
#include "system.h"

#ifdef __SIZEOF_INT128__
typedef __uint128_t double_word;
#else
typedef word double_word; /* only to compile, since a 32-bit program opens no segment */
#endif

/* The words of a slot, and of STATS. */
enum { SLOT_VERSION, SLOT_CHECK, SLOT_SIZES, SLOT_CREATE_REVISION, SLOT_MOD_REVISION, SLOT_NAME = 7 };
enum { WANTED = 16, DAMAGED_SLOT = 24, LANES = 32 };
enum { HEADER_BYTES = 4096, LANE_COUNT = 60 };

const char SEGMENT_NOT_HERE[] = "its segment is not in this /dev/shm; list this host's node, and start "
                                "containers with --ipc=host";

/* ------------------------------------------------------------------------------- opening a segment */

/* Return whether we see the same file and the same clock as the node that sent `proof`. */
static bool matches_proof(const word *header, const struct stat *file, const char *proof)
{
    long long seconds = 0, nanoseconds = 0;
    char message[256], digest[65];
    FILE *offsets = fopen("/proc/self/timens_offsets", "re");
    if (offsets != NULL) {
        while (fscanf(offsets, "%*s %lld %lld", &seconds, &nanoseconds) == 2)
            continue; /* the last line is that of boottime */
        fclose(offsets);
    }
    size_t size = HEADER_WORDS * 8;
    memcpy(message, header, size);
    size += sprintf(message + size, "%ju %ju %lld %lld", (uintmax_t) file->st_dev,
                    (uintmax_t) file->st_ino, seconds, nanoseconds);
    sha256((uint8_t *) message, size, digest);
    return strcmp(digest, proof) == 0;
}

/* Verify both files, and only then map them. Return why that failed, or NULL. */
static const char *map_segment(struct segment *segment, int data_fd, int stats_fd,
                               const kv_status_reply *reply)
{
    struct stat data, stats;
    word *header = segment->header;
    if (fstat(data_fd, &data) != 0 || fstat(stats_fd, &stats) != 0)
        return strerror(errno);
    uid_t owner = strtoul(status_property(reply, "cache_owner"), NULL, 10);
    if ((data.st_uid != owner && data.st_uid != geteuid() && data.st_uid != 0) ||
        stats.st_uid != data.st_uid || data.st_mode & (S_IWGRP | S_IWOTH))
        return "an untrusted user can write to its segment";
    if (pread(data_fd, header, sizeof segment->header, 0) != sizeof segment->header ||
        !matches_proof(header, &data, status_property(reply, "cache_proof")))
        return "the file is not the segment that it announced, or it is in another time namespace";
    if (memcmp(header, "hot-keys", 8) != 0 || header[LAYOUT] != 1)
        return "its segment has another layout; upgrade this library";
    if (header[CLUSTER] != reply->header.cluster_id || header[NODE] != reply->header.node_id)
        return "it announced the segment of another node";

    segment->slot_count = header[BUCKETS] * header[WAYS];
    segment->data_bytes = HEADER_BYTES + segment->slot_count * (8 + header[SLOT_BYTES]);
    segment->stats_bytes = HEADER_BYTES + segment->slot_count;
    if ((header[BUCKETS] | header[WAYS] | header[SLOT_BYTES] | segment->slot_count) >> 32 ||
        !segment->slot_count || !header[SLOT_BYTES] || header[SLOT_BYTES] % 64 || !header[PRIME] ||
        (word) data.st_size != segment->data_bytes || (word) stats.st_size != segment->stats_bytes)
        return "its segment has the wrong size";

    void *memory = mmap(NULL, segment->data_bytes, PROT_READ, MAP_SHARED, data_fd, 0);
    if (memory == MAP_FAILED)
        return strerror(errno);
    segment->data = memory;
    memory = mmap(NULL, segment->stats_bytes, PROT_READ | PROT_WRITE, MAP_SHARED, stats_fd, 0);
    if (memory == MAP_FAILED)
        return strerror(errno);
    segment->stats = memory;
    segment->lane = segment->stats + LANES + now() / 1000 % LANE_COUNT * 8;
    segment->copy = malloc(header[SLOT_BYTES] + 1); /* with room for a NUL */
    return segment->copy == NULL ? strerror(errno) : NULL;
}

void segment_close(struct segment *segment)
{
    if (segment->data != NULL)
        munmap((void *) segment->data, segment->data_bytes);
    if (segment->stats != NULL)
        munmap(segment->stats, segment->stats_bytes);
    free(segment->copy);
    *segment = (struct segment) {0};
}

const char *segment_open(struct segment *segment, const kv_status_reply *reply)
{
    const char *name = status_property(reply, "cache_segment"), *problem;
    if (sizeof(void *) < sizeof(word))
        return "hot keys need a 64-bit program";
    if (*status_property(reply, "cache_unsupported") != '\0')
        return status_property(reply, "cache_unsupported");
    if (strncmp(name, "/sunrpc-kv-", 11) != 0 || strchr(name + 1, '/') != NULL)
        return "it shares no hot keys; check kvd --cache-size";

    char *path = segment->path;
    int flags = O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK; /* a FIFO of this name must not block us */
    snprintf(path, sizeof segment->path, "/dev/shm%s", name);
    int data_fd = open(path, O_RDONLY | flags);
    int stats_fd = data_fd < 0 ? -1 : open(strcat(path, "-side"), O_RDWR | flags);
    if (stats_fd >= 0) {
        problem = map_segment(segment, data_fd, stats_fd, reply);
        close(stats_fd);
    } else if (errno == EACCES) {
        problem = "no permission to open its segment; run as the node's user, or as a member of "
                  "the group in kvd --cache-group";
    } else {
        problem = errno == ENOENT ? SEGMENT_NOT_HERE : strerror(errno);
    }
    if (data_fd >= 0)
        close(data_fd);
    if (problem != NULL)
        segment_close(segment);
    return problem;
}

/* ------------------------------------------------------------------------------- reading a segment */

/* Every read of DATA goes through here, because ARM64 would otherwise reorder them. */
static word load(const word *address)
{
    return __atomic_load_n(address, __ATOMIC_ACQUIRE);
}

inline int64_t segment_time(const struct segment *segment, int index)
{
    if (segment->data == NULL)
        return 0;
    word time = load(segment->data + index), seal = load(segment->data + index + 1);
    return seal == (time ^ segment->header[EPOCH]) * 0x9E3779B97F4A7C15 + index ? time : 0;
}

/* Return the revision of the visible state, or 0 if it is unknown. */
static word load_revision(const struct segment *segment)
{
    word state[5];
    for (int i = 0; i < 5; i++)
        state[i] = load(segment->data + STATE + i);
    return state[4] == (checksum(segment->crc_table, state, 4 * 8) ^ segment->header[EPOCH]) ? state[0] : 0;
}

bool segment_has_room(const struct segment *segment, size_t size)
{
    return SLOT_NAME * 8 + size <= segment->header[SLOT_BYTES];
}

/* Write only if needed, so that readers on different cores don't compete for the cache line. */
static void set_flag(uint8_t *flag)
{
    if (__atomic_load_n(flag, __ATOMIC_RELAXED) != 1)
        __atomic_store_n(flag, 1, __ATOMIC_RELAXED);
}

void segment_count(struct segment *segment, int counter)
{
    if (segment->lane != NULL)
        __atomic_fetch_add(segment->lane + counter, 1, __ATOMIC_RELAXED);
}

static word compute_fingerprint(const word *header, const uint8_t *name, size_t size)
{
    word rest = 1, chunk; /* of the name as a big-endian number, divided by the prime */
    for (size_t i = 0; i < size % 8; i++)
        rest = rest << 8 | name[i];
    for (size_t i = size % 8; i < size; i += 8) {
        memcpy(&chunk, name + i, 8);
        rest = ((double_word) rest << 32 << 32 | be64toh(chunk)) % header[PRIME];
    }
    double_word product = (double_word) rest * header[FACTOR];
    word fingerprint = (word) (product ^ product >> 61) * header[FACTOR];
    return fingerprint ? fingerprint : 1;
}

/* Return the number of the slot with this name's fingerprint, or -1. */
static ssize_t find_slot(struct segment *segment, const uint8_t *name, size_t size)
{
    const word *header = segment->header;
    if (segment->fingerprint == 0)
        segment->fingerprint = compute_fingerprint(header, name, size);
    word fingerprint = segment->fingerprint;
    word first = ((fingerprint >> 32) * header[BUCKETS] >> 32) * header[WAYS];
    for (word i = first; i < first + header[WAYS]; i++)
        if (load(segment->data + FINGERPRINTS + i) == fingerprint)
            return i;
    return -1;
}

/* Copy a slot, unless we have this version already. Return whether the copy is intact. */
static bool copy_slot(struct segment *segment, const word *slot, word version)
{
    word *copy = segment->copy;
    if (segment->copied_slot == slot && copy[SLOT_VERSION] == version)
        return true;
    segment->copied_slot = NULL;
    word check = load(slot + SLOT_CHECK), sizes = load(slot + SLOT_SIZES);
    word size = SLOT_NAME * 8 + (sizes & UINT32_MAX) + (sizes >> 32 == UINT32_MAX ? 0 : sizes >> 32);
    if (size > segment->header[SLOT_BYTES])
        return false;
    copy[SLOT_VERSION] = version;
    copy[SLOT_SIZES] = sizes;
    for (word i = SLOT_SIZES + 1; i * 8 < size; i++)
        copy[i] = load(slot + i);
    word crc = checksum(segment->crc_table, copy + SLOT_SIZES, size - SLOT_SIZES * 8);
    if (check != (crc ^ version ^ (slot - segment->data) * 8 ^ segment->header[EPOCH]))
        return false;
    ((char *) copy)[size] = '\0';
    segment->copied_slot = slot;
    return true;
}

/* The order of the loads matters. */
const char *segment_read(struct segment *segment, const struct freshness *freshness, const uint8_t *name,
                         size_t size, kv_item *item)
{
    static const char changed[] = "the key has just changed";
    static const char not_cached[] = "not cached: the key has not been read often enough, or a "
                                     "policy hides it from the group in kvd --cache-group";
    if (segment->data == NULL)
        return "no segment has been found yet";
    set_flag((uint8_t *) (segment->stats + WANTED)); /* or the node stops publishing its age */
    if (freshness->min_revision != 0 && load_revision(segment) < freshness->min_revision)
        return "the segment does not have the required revision yet";

    ssize_t number = find_slot(segment, name, size);
    if (number < 0)
        return not_cached;
    const word *slots = segment->data + FINGERPRINTS + segment->slot_count;
    const word *slot = slots + number * segment->header[SLOT_BYTES] / 8;
    word version = load(slot + SLOT_VERSION);
    if (version & 1)
        return changed;
    bool is_intact = copy_slot(segment, slot, version);

    int64_t time = now();
    if (time >= segment_time(segment, ALIVE_UNTIL))
        return "the node has stopped updating its segment";
    int64_t known_at = segment_time(segment, KNOWN_AT);
    if (known_at == 0 || known_at < time - freshness->max_age_ms * MILLISECOND)
        return "the segment is older than the maximum age";
    if (known_at < freshness->min_known_at)
        return "the segment is older than the write with the required revision";
    if (load(segment->data + GATE) != segment->header[EPOCH] || load(slot + SLOT_VERSION) != version)
        return changed;

    if (!is_intact) {
        __atomic_store_n(segment->stats + DAMAGED_SLOT, number + 1, __ATOMIC_RELAXED);
        return "the key's slot is damaged";
    }
    char *record = (char *) (segment->copy + SLOT_NAME);
    word sizes = segment->copy[SLOT_SIZES];
    if ((sizes & UINT32_MAX) != size || memcmp(record, name, size) != 0)
        return not_cached;
    item->value.value_val = sizes >> 32 == UINT32_MAX ? NULL : record + size;
    item->value.value_len = sizes >> 32;
    item->create_revision = segment->copy[SLOT_CREATE_REVISION];
    item->mod_revision = segment->copy[SLOT_MOD_REVISION];
    set_flag((uint8_t *) segment->stats + HEADER_BYTES + number); /* or the node evicts the key */
    return NULL;
}
