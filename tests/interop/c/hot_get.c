/* hot_get SEGMENT KEY lease|serializable [SECONDS]: reads a key from a node's shared memory.

   It was written only from docs/store/hotcache-layout.md, to prove that the page is complete. It prints the
   value and exits with 0. The other exit codes are 1 if there is no such key, 2 after a miss, and 3 if
   the segment is unusable. SECONDS is the maximum age of a serializable result. */
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

/* The words of DATA's header, of a slot, and of STATS, named as on that page. */
enum {
    MAGIC, LAYOUT, HEADER_CHECK, BUCKETS = 5, WAYS, SLOT_BYTES, PRIME, FACTOR, EPOCH,
    GATE = 64, LEASE_UNTIL = 65, KNOWN_AT = 80, ALIVE_UNTIL = 88, HEADER_BYTES = 4096,
    VERSION = 0, CHECK, SIZES, RECORD_HEAD = 7,
    WANTED_LEASE = 8, WANTED_SERIALIZABLE = 16, DAMAGED_SLOT = 24, LANES = 32, HITS = 4096,
};
enum { ABSENT = 0xFFFFFFFF, MAX_KEY = 9000, MAX_SLOT = 1 << 20 };
typedef uint64_t word;
static volatile word *stats_words;
static unsigned wanted_at = WANTED_LEASE;
static word copy[MAX_SLOT / 8];

static void leave(int code, const char *reason) {
    fprintf(stderr, "hot_get: %s\n", reason);
    exit(code);
}

static void miss(const char *reason) {
    stats_words[wanted_at] = 1;
    __atomic_fetch_add(&stats_words[LANES + 1], 1, __ATOMIC_RELAXED); /* the misses of lane 0 */
    leave(2, reason);
}

static word at(const word *address) { return __atomic_load_n(address, __ATOMIC_ACQUIRE); }

static uint32_t crc32(const void *data, size_t count) {
    uint32_t crc = 0xFFFFFFFF;
    for (const uint8_t *byte = data; count--; byte++) {
        crc ^= *byte;
        for (int bit = 0; bit < 8; bit++) crc = crc >> 1 ^ (crc & 1 ? 0xEDB88320 : 0);
    }
    return ~crc;
}

/* Maps a file that has at least `min_size` bytes and belongs to this user or to root. */
static void *map(const char *name, int flags, mode_t forbidden, off_t min_size) {
    char path[300];
    struct stat file;
    snprintf(path, sizeof path, "/dev/shm%s", name);
    int descriptor = open(path, flags | O_NOFOLLOW | O_CLOEXEC);
    if (descriptor < 0 || fstat(descriptor, &file)) leave(3, "cannot be opened");
    if (file.st_uid != geteuid() && file.st_uid != 0) leave(3, "belongs to somebody else");
    if (!S_ISREG(file.st_mode) || file.st_mode & forbidden) leave(3, "others may write to it");
    if (file.st_size < min_size) leave(3, "is too short");
    int access = PROT_READ | (flags == O_RDWR ? PROT_WRITE : 0);
    void *mapping = mmap(NULL, file.st_size, access, MAP_SHARED, descriptor, 0);
    if (mapping == MAP_FAILED) leave(3, "cannot be mapped");
    close(descriptor);
    return mapping;
}

/* Returns a time from the header, or 0 if its checksum is wrong. */
static word sealed(const word *header, unsigned number, word epoch) {
    word value = at(header + number), seal = at(header + number + 1);
    return seal == (value ^ epoch) * 0x9E3779B97F4A7C15 + number ? value : 0;
}

int main(int count, char **arguments) {
    if (count < 4 || count > 5 || strlen(arguments[1]) > 200 || strlen(arguments[2]) > MAX_KEY - 2)
        leave(3, "usage: hot_get SEGMENT KEY lease|serializable [SECONDS]");
    int by_lease = !strcmp(arguments[3], "lease");
    if (!by_lease) wanted_at = WANTED_SERIALIZABLE;
    word max_age = count == 5 ? strtod(arguments[4], NULL) * 1e9 : UINT64_MAX;

    const word *data = map(arguments[1], O_RDONLY, S_IWGRP | S_IWOTH, HEADER_BYTES);
    word head[EPOCH + 1];
    for (int i = 0; i <= EPOCH; i++) head[i] = at(data + i);
    if (memcmp(head, "hot-keys", 8) || head[LAYOUT] != 1) leave(3, "is of another layout");
    if (head[HEADER_CHECK] != crc32(head + 3, 8 * 8) || !head[EPOCH]) leave(3, "is not in use");
    word epoch = head[EPOCH], buckets = head[BUCKETS], ways = head[WAYS], bytes = head[SLOT_BYTES];
    if (!buckets || buckets >> 32 || !ways || ways > 1024 || bytes < 64 || bytes > MAX_SLOT
        || bytes % 64 || !head[PRIME])
        leave(3, "has impossible sizes");
    word data_bytes = HEADER_BYTES + buckets * ways * (8 + bytes);
    data = map(arguments[1], O_RDONLY, S_IWGRP | S_IWOTH, data_bytes);
    char stats_name[210];
    snprintf(stats_name, sizeof stats_name, "%s-side", arguments[1]);
    volatile word *stats = stats_words = map(stats_name, O_RDWR, S_IWOTH, HITS + buckets * ways);
    if (memcmp((void *)stats, "hot-stat", 8) || stats[1] != epoch) leave(3, "has another STATS");

    uint8_t key[MAX_KEY] = {0}; /* begins with 0, the length of the empty namespace */
    size_t key_bytes = 1 + strlen(arguments[2]);
    memcpy(key + 1, arguments[2], key_bytes - 1);
    word remainder = 1 % head[PRIME];
    for (size_t i = 0; i < key_bytes; i++)
        remainder = ((unsigned __int128)remainder << 8 | key[i]) % head[PRIME];
    unsigned __int128 product = (unsigned __int128)remainder * head[FACTOR];
    word fingerprint = (word)(product ^ product >> 61) * head[FACTOR];
    if (!fingerprint) fingerprint = 1;
    word bucket = (fingerprint >> 32) * buckets >> 32;
    word number = bucket * ways, end = number + ways;
    while (number < end && at(data + HEADER_BYTES / 8 + number) != fingerprint) number++;
    if (number == end) miss("the key is not there");

    word slot_at = HEADER_BYTES + buckets * ways * 8 + number * bytes;
    const word *slot = data + slot_at / 8;
    word version = at(slot + VERSION), check = at(slot + CHECK), lengths = at(slot + SIZES);
    if (version & 1) miss("the slot is not readable now");
    word value_bytes = lengths >> 32 == ABSENT ? 0 : lengths >> 32;
    word used = RECORD_HEAD * 8 + (lengths & 0xFFFFFFFF) + value_bytes;
    if (used <= bytes)
        for (word i = SIZES; i < (used + 7) / 8; i++) copy[i] = at(slot + i);
    if (at(slot + VERSION) != version) miss("the key is changing");
    if (used > bytes || check != (crc32(copy + SIZES, used - 16) ^ version ^ slot_at ^ epoch)) {
        stats[DAMAGED_SLOT] = number + 1;
        miss("the slot is damaged");
    }
    if ((lengths & 0xFFFFFFFF) != key_bytes || memcmp(copy + RECORD_HEAD, key, key_bytes))
        miss("another key is there");

    struct timespec time;
    word deadline = by_lease ? sealed(data, LEASE_UNTIL, epoch) : 0;
    clock_gettime(CLOCK_BOOTTIME, &time);
    word now = time.tv_sec * 1000000000ull + time.tv_nsec;
    if (!by_lease) deadline = sealed(data, ALIVE_UNTIL, epoch);
    if (now >= deadline) miss(by_lease ? "there is no lease now" : "the node is silent");
    word known = sealed(data, KNOWN_AT, epoch);
    if (!by_lease && count == 5 && (!known || now > known + max_age)) miss("it is too old");
    if (at(data + GATE) != epoch) miss("nothing is readable now");
    if (at(slot + VERSION) != version) miss("the key is changing");

    ((volatile uint8_t *)stats)[HITS + number] = 1;
    stats[wanted_at] = 1;
    __atomic_fetch_add(&stats[LANES], 1, __ATOMIC_RELAXED); /* the hits of lane 0 */
    if (lengths >> 32 == ABSENT) leave(1, "no such key");
    fwrite((uint8_t *)(copy + RECORD_HEAD) + key_bytes, 1, value_bytes, stdout);
    return 0;
}
