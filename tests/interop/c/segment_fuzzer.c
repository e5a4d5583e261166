/*
 * An input is a list of edits to a segment, some before a store opens it, and the rest between reads.
 * Each read must give the key's value in the segment, or the node's answer.
 *
 * The directory has the intact files as `data` and `stats`. In them, key number i from "a" on has a value
 * of 9 * i times its letter and the revision 100 + i, except for the last, which does not exist.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <openssl/sha.h>
#include <sys/stat.h>
#include <unistd.h>

#include "fake_network.h"
#include "operations.h"

enum { KEY_COUNT = 8, HEADER_BYTES = 88, BUCKETS = 5, WAYS, SLOT_BYTES, PAGE = 4096, EDIT_BYTES = 12 };
enum { FLIP, SET, COPY, FLIP_STATS, RESIZE, READ, KIND_COUNT };

static struct file {
    struct bytes intact;
    int fd;
} data, stats;
static char *proof; /* in the node's status */
static size_t used_words[1024], used_count;
static long hit_count, miss_count;

int __real_open(const char *path, int flags, int mode);
int __wrap_open(const char *path, int flags, int mode)
{
    return __real_open(strncmp(path, "/dev/shm/", 9) == 0 ? path + 9 : path, flags, mode);
}

static uint64_t get_word(const struct file *file, size_t index)
{
    uint64_t word = 0;
    CHECK(pread(file->fd, &word, 8, index * 8) >= 0);
    return word;
}

static void set_word(const struct file *file, size_t index, uint64_t word)
{
    if ((off_t) (index + 1) * 8 <= lseek(file->fd, 0, SEEK_END))
        CHECK(pwrite(file->fd, &word, 8, index * 8) == 8);
}

static void restore(const struct file *file)
{
    CHECK(ftruncate(file->fd, file->intact.size) == 0);
    CHECK(pwrite(file->fd, file->intact.data, file->intact.size, 0) == (ssize_t) file->intact.size);
}

/* Announce the header as it is now, so that the library cannot reject it for its proof alone. */
static void update_proof(void)
{
    struct stat file;
    uint8_t message[256], digest[SHA256_DIGEST_LENGTH];
    CHECK(fstat(data.fd, &file) == 0 && pread(data.fd, message, HEADER_BYTES, 0) == HEADER_BYTES);
    int size = sprintf((char *) message + HEADER_BYTES, "%ju %ju %s", (uintmax_t) file.st_dev,
                       (uintmax_t) file.st_ino, getenv("CLOCK_OFFSET"));
    SHA256(message, HEADER_BYTES + size, digest);
    for (int i = 0; i < 2 * SHA256_DIGEST_LENGTH; i++)
        proof[i] = "0123456789abcdef"[digest[i / 2] >> (i % 2 ? 0 : 4) & 15];
}

/* Give the files the sizes that the header implies, even if they overflow. */
static void resize(void)
{
    uint64_t slot_count = get_word(&data, BUCKETS) * get_word(&data, WAYS);
    uint64_t size = PAGE + slot_count * (8 + get_word(&data, SLOT_BYTES));
    if (size >= PAGE && size < 1 << 20 && slot_count < 1 << 20)
        CHECK(ftruncate(data.fd, size) == 0 && ftruncate(stats.fd, PAGE + slot_count) == 0);
}

static void read_keys(kv_store *store)
{
    for (size_t i = 0; i < KEY_COUNT; i++) {
        char key = 'a' + i;
        kv_store_item *item;
        int code = kv_store_read(store, &key, 1, &item);
        bool is_hit = *kv_store_miss_reason(store) == '\0';
        ++*(is_hit ? &hit_count : &miss_count);
        CHECK(code == (is_hit && i == KEY_COUNT - 1 ? KV_NOT_FOUND : KV_OK));
        if (!is_hit)
            CHECK(strcmp(item->value, "from the node") == 0);
        else if (item != NULL)
            CHECK(item->revision == 100 + i && item->value_size == 9 * i &&
                  strspn(item->value, (char[]) {key, 0}) == 9 * i && item->value[9 * i] == '\0');
        free(item);
    }
}

/*
 * An edit is its kind, the word to change, and a number. None sets a whole word to that number, because
 * libFuzzer learns the operands of comparisons, and would forge checksums as only the node may.
 */
static void apply(const uint8_t *edit, bool is_open)
{
    uint64_t number;
    memcpy(&number, edit + 4, 8);
    size_t position = edit[2] << 8 | edit[3], word_count = data.intact.size / 8;
    size_t index = edit[1] & 1 ? position % word_count : used_words[position % used_count];
    const uint64_t values[] = {0, 1, 64, 128, UINT32_MAX, 1ul << 32, 1ul << 61, INT64_MAX, UINT64_MAX};
    switch (edit[0] % KIND_COUNT) {
    case FLIP:
        set_word(&data, index, get_word(&data, index) ^ number);
        break;
    case SET:
        set_word(&data, index, values[edit[4] % (sizeof values / sizeof *values)] + (int8_t) edit[5]);
        break;
    case COPY: /* up to a whole slot */
        for (size_t i = 0; i <= edit[6] % 16; i++)
            set_word(&data, index + i, get_word(&data, used_words[edit[4] % used_count] + i));
        break;
    case FLIP_STATS:
        index = position % (stats.intact.size / 8);
        set_word(&stats, index, get_word(&stats, index) ^ number);
        break;
    case RESIZE:
        if (!is_open) /* nothing can protect a mapping from that */
            resize();
    }
}

static void print_counts(void)
{
    printf("%ld %ld\n", hit_count, miss_count);
}

int LLVMFuzzerInitialize(int *argc, char ***argv)
{
    (void) argc, (void) argv;
    data = (struct file) {read_file("data"), open("sunrpc-kv-fuzzed", O_RDWR | O_CREAT, 0600)};
    stats = (struct file) {read_file("stats"), open("sunrpc-kv-fuzzed-side", O_RDWR | O_CREAT, 0600)};
    const struct bytes *status = healthy_reply(KV_PROGRAM, KV_STATUS);
    proof = memmem(status->data, status->size, KV_STRING("????"));
    for (size_t i = 0; i < data.intact.size / 8; i++)
        if (((uint64_t *) data.intact.data)[i] != 0)
            used_words[used_count++] = i;
    return atexit(print_counts);
}

int LLVMFuzzerTestOneInput(const uint8_t *input, size_t size)
{
    restore(&data);
    restore(&stats);
    follow_script(input, 0);
    recover();
    kv_store *store = kv_store_open("127.0.0.1:1", &(kv_store_options) {.max_age_ms = 60000});
    kv_store_require_revision(store, size % 2 * 7);
    bool is_open = false;
    for (size_t i = 0; i <= size; i += EDIT_BYTES) {
        if (i + EDIT_BYTES <= size && input[i] % KIND_COUNT != READ) {
            apply(input + i, is_open);
            continue;
        }
        if (!is_open)
            update_proof();
        is_open = true;
        read_keys(store);
    }
    kv_store_close(store);
    CHECK(open_sockets == 0);
    return 0;
}
