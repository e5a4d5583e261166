/* An input is the number of an operation, a byte of options, and a script for fake_network.c. */
#include "fake_network.h"
#include "operations.h"

enum { LOGIN = 1, RPCBIND = 2, TWO_NODES = 4, MAX_AGE = 8, UNIX_SOCKET = 16 };
enum { TIMEOUT_MS = 1000, REVOKE_MS = 500 };

static kv_store *open_store(unsigned flags)
{
    kv_store_options options = {.timeout_ms = TIMEOUT_MS, .max_age_ms = flags & MAX_AGE ? 1000 : 0};
    if (flags & LOGIN)
        options.user = options.password = "app";
    char servers[64];
    sprintf(servers, "%s%s", flags & UNIX_SOCKET ? "/socket" : flags & RPCBIND ? "127.0.0.1" : "127.0.0.1:1",
            flags & TWO_NODES ? ",[::1]:2" : "");
    kv_store *store = kv_store_open(servers, &options);
    CHECK(store != NULL);
    return store;
}

/* A reply that is arriving may take as long again as the timeout. */
static int64_t time_limit(const struct operation *operation, size_t step_count)
{
    int64_t limit_ms = 2 * TIMEOUT_MS;
    bool is_watch = strstr(operation->name, "watch") != NULL;
    if (is_watch || strcmp(operation->name, "list") == 0) /* each page has its own timeout */
        limit_ms *= step_count + 1;
    if (strncmp(operation->name, "renew", 5) == 0) /* and so has the put of a key that is gone */
        limit_ms *= 2;
    if (strncmp(operation->name, "lock", 4) == 0) /* and each step from the grant to the release */
        limit_ms *= 12;
    return (limit_ms + is_watch * watch_ms + operation->is_write * 2 * REVOKE_MS) * MILLISECONDS;
}

size_t LLVMFuzzerMutate(uint8_t *input, size_t size, size_t max_size);

/* Half of the time, change one word of a reply. Most other mutations only make it undecodable. */
size_t LLVMFuzzerCustomMutator(uint8_t *input, size_t size, size_t max_size, unsigned seed)
{
    if (size < 16 || rand_r(&seed) % 2)
        return LLVMFuzzerMutate(input, size, max_size);
    size_t end = 12 + rand_r(&seed) % (size - 11), start = end - 4;
    while (start > 8 && memcmp(input + start - 6, SEPARATOR, 4) != 0)
        start--;
    uint8_t *target = input + start + (end - 4 - start) / 4 * 4;
    uint32_t word;
    memcpy(&word, target, 4);
    const uint32_t words[] = {0, 1, ntohl(word) + 1, ntohl(word) - 1, rand_r(&seed) % 24, KV_NODES_MAX + 1,
                              KV_ITEMS_MAX, INT32_MAX, 1u << 31, UINT32_MAX};
    word = htonl(words[rand_r(&seed) % (sizeof words / sizeof *words)]);
    memcpy(target, &word, 4);
    return size;
}

int LLVMFuzzerTestOneInput(const uint8_t *input, size_t size)
{
    if (size < 2)
        return 0;
    watch_ms = 1500; /* long enough for a probe */
    const struct operation *operation = &OPERATIONS[input[0] % OPERATION_COUNT];
    size_t step_count = follow_script(input + 2, size - 2);
    kv_store *store = open_store(input[1]);
    int64_t start = fake_time;
    int code = run_operation(operation, store);
    CHECK(code != KV_NO_MEMORY);
    CHECK(fake_time - start <= time_limit(operation, step_count));
    if (getenv("PRINT_CODES") != NULL)
        printf("%s %d\n", operation->name, code);

    recover();
    char *value;
    code = kv_store_get(store, KV_STRING("k"), &value, NULL);
    if (code == KV_OK)
        code = kv_store_put(store, KV_STRING("k"), KV_STRING("v"), NULL);
    if (code != KV_OK)
        fprintf(stderr, "the store has not recovered: %s\n", kv_store_error(store));
    CHECK(code == KV_OK);
    free(value);
    kv_store_close(store);
    CHECK(open_sockets == 0);
    return 0;
}
