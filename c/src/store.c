/* Opens and closes a store, with its options and kvctl's variables, and keeps its last error. */

#include "store.h"

#include <errno.h>
#include <stdarg.h>
#include <stdio.h>
#include <strings.h>

static __thread char open_error[TEXT_BYTES];

int kv_store_version(void)
{
    return KV_STORE_VERSION;
}

int store_fail(kv_store *store, int code, const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(store->error, sizeof store->error, format, arguments);
    va_end(arguments);
    return code;
}

int store_begin(kv_store *store, bool has_pointers)
{
    if (store == NULL)
        return KV_INVALID;
    store->may_have_happened = false;
    store->error[0] = '\0';
    store->deadline = 0; /* set by the first call to a node, which a hot key doesn't need */
    return has_pointers ? KV_OK : store_fail(store, KV_INVALID, "an argument is NULL; pass a pointer");
}

const char *kv_store_error(const kv_store *store)
{
    return store ? store->error : open_error[0] ? open_error : "the store is NULL; call kv_store_open";
}

bool kv_store_may_have_happened(const kv_store *store)
{
    return store != NULL && store->may_have_happened;
}

void kv_store_interrupt(kv_store *store)
{
    if (store != NULL)
        interruption_request(&store->interruption);
}

/* ------------------------------------------------------------------------------- variables */

static bool is_set(const char *text)
{
    return text != NULL && text[0] != '\0';
}

static bool wants_tls(const kv_store_options *options)
{
    return options->use_tls || is_set(options->tls_ca) || is_set(options->tls_cert) ||
           is_set(options->tls_key) || is_set(options->tls_server_name);
}

/* Return the position of a word in a list that ends with NULL, or -1. */
static int find_word(const char *word, const char *const *words)
{
    for (int i = 0; words[i] != NULL; i++)
        if (strcasecmp(word, words[i]) == 0)
            return i;
    return -1;
}

/* Return a duration such as 1.5s in milliseconds, or 0. strtod would depend on the locale. */
static uint64_t parse_duration(const char *text)
{
    static const double unit_ms[] = {1, 1000, 1000, 60e3, 3600e3, 86400e3};
    double number = 0, divisor = 0;
    for (; (*text >= '0' && *text <= '9') || (*text == '.' && divisor == 0); text++) {
        divisor = *text == '.' ? 1 : divisor * 10;
        number = *text == '.' ? number : number * 10 + (*text - '0');
    }
    int unit = find_word(text, (const char *[]) {"ms", "", "s", "m", "h", "d", NULL});
    number = unit < 0 ? 0 : number * unit_ms[unit] / MAX(divisor, 1);
    return number > 0 && number < 1e18 ? MAX(number, 1) : 0;
}

/* Return a variable, or NULL. A file with Windows line ends leaves a carriage return in the value, which
   would select another namespace, for example. That sets the store's error, without the value. */
static const char *read_variable(kv_store *store, const char *name)
{
    const char *value = getenv(name);
    if (value == NULL || strchr(value, '\r') == NULL)
        return value;
    store_fail(store, KV_INVALID, "%s contains a carriage return; save the file that sets it with Unix "
               "line ends (LF), not those of Windows (CRLF)", name);
    return NULL;
}

/* Fill in the unset options, as kvstore.connect does. Only the variables that are needed are read. */
static int read_variables(kv_store *store, kv_store_options *options, char user[LOGIN_MAX + 2])
{
    const char *timeout = options->timeout_ms ? NULL : read_variable(store, "KVCTL_TIMEOUT");
    if (is_set(timeout) && !(options->timeout_ms = parse_duration(timeout)))
        return store_fail(store, KV_INVALID, "KVCTL_TIMEOUT=%s: write a time such as 500ms or 30s", timeout);
    const char *auth = read_variable(store, "KVCTL_AUTH");
    if (is_set(auth) && find_word(auth, (const char *[]) {"none", "sys", NULL}) < 0)
        return store_fail(store, KV_INVALID, "KVCTL_AUTH=%s: the C library has no Kerberos; unset it", auth);
    if (options->name_space == NULL)
        options->name_space = read_variable(store, "KVCTL_NAMESPACE");

    bool needs_account = options->user == NULL || (is_set(options->user) && options->password == NULL);
    const char *account = needs_account ? read_variable(store, "KVCTL_USER") : NULL;
    const char *colon = account ? account + strcspn(account, ":") : NULL; /* as in NAME:PASSWORD */
    snprintf(user, LOGIN_MAX + 2, "%.*s", (int) (colon ? colon - account : 0), account ? account : "");
    if (options->user == NULL)
        options->user = user;
    if (options->password == NULL && is_set(options->user) && (!*user || !strcmp(user, options->user)))
        options->password =
            is_set(colon) && is_set(colon + 1) ? colon + 1 : read_variable(store, "KVCTL_PASSWORD");

    if (!wants_tls(options)) {
        const char *tls = read_variable(store, "KVCTL_TLS");
        const char *const words[] = {"false", "true", "0", "1", "no", "yes", "off", "on", "", NULL};
        int position = find_word(tls ? tls : "", words);
        if (position < 0)
            return store_fail(store, KV_INVALID, "KVCTL_TLS=%s: use true or false", tls);
        options->use_tls = position % 2 == 1;
        options->tls_ca = read_variable(store, "KVCTL_TLS_CA");
        options->tls_cert = read_variable(store, "KVCTL_TLS_CERT");
        options->tls_key = read_variable(store, "KVCTL_TLS_KEY");
        options->tls_server_name = read_variable(store, "KVCTL_TLS_SERVER_NAME");
    }
    return is_set(store->error) ? KV_INVALID : KV_OK;
}

/* ------------------------------------------------------------------------------- options */

static int add_servers(kv_store *store, const char *servers)
{
    struct cluster *cluster = &store->cluster;
    for (size_t size; (size = strcspn(servers += strspn(servers, ", "), ",")) > 0; servers += size) {
        if (cluster->configured_count == KV_NODES_MAX)
            return store_fail(store, KV_INVALID, "too many servers; name at most %d", KV_NODES_MAX);
        if (!address_parse(&cluster->nodes[cluster->configured_count++], servers, size))
            return store_fail(store, KV_INVALID, "\"%.*s\" is not an address; write HOST:PORT, "
                              "[IPV6]:PORT, /SOCKET or HOST", (int) MIN(size, 300), servers);
    }
    cluster->node_count = cluster->configured_count;
    return cluster->node_count ? KV_OK : store_fail(store, KV_INVALID, "no servers; name one, or pass NULL");
}

static int copy_texts(kv_store *store, const kv_store_options *options)
{
#define TEXT(option, field) {#option, options->option, store->field, sizeof store->field}
    const struct { const char *name, *text; char *copy; size_t room; } texts[] = {
        TEXT(name_space, name_space), TEXT(user, security.user), TEXT(password, security.password),
        TEXT(tls_ca, security.tls.ca), TEXT(tls_cert, security.tls.cert), TEXT(tls_key, security.tls.key),
        TEXT(tls_server_name, security.tls.server_name)};
    for (size_t i = 0; i < sizeof texts / sizeof *texts; i++) {
        if (texts[i].text != NULL && strlen(texts[i].text) >= texts[i].room)
            return store_fail(store, KV_INVALID, "the option %s is too long; use at most %zu bytes",
                              texts[i].name, texts[i].room - 1);
        strcpy(texts[i].copy, texts[i].text ? texts[i].text : "");
    }
    return KV_OK;
}

static int check_account(kv_store *store, const kv_store_options *options)
{
    if (is_set(options->user) != is_set(options->password))
        return store_fail(store, KV_INVALID, "an account needs a user and a password; set both options");
    for (size_t i = 0; i < store->cluster.node_count && is_set(options->user); i++)
        if (!wants_tls(options) && !address_is_local(&store->cluster.nodes[i]))
            return store_fail(store, KV_INVALID, "%s: a password needs TLS, except on loopback or a Unix "
                              "socket; set the option tls_ca or use_tls", store->cluster.nodes[i].text);
    return KV_OK;
}

static int configure(kv_store *store, const char *servers, const kv_store_options *given, size_t size)
{
    kv_store_options options = {0};
    char user[LOGIN_MAX + 2];
    for (size_t i = 0; given != NULL && i < size; i++) {
        if (i < sizeof options)
            ((char *) &options)[i] = ((const char *) given)[i];
        else if (((const char *) given)[i] != 0)
            return store_fail(store, KV_INVALID, "an option is newer than this library; upgrade that");
    }
    bool uses_variables = servers == NULL;
    if (uses_variables && !is_set(servers = read_variable(store, "KVCTL_SERVER")))
        servers = "localhost:9001";
    int code = uses_variables ? read_variables(store, &options, user) : KV_OK;
    if (code || (code = add_servers(store, servers)) || (code = copy_texts(store, &options)) ||
        (code = check_account(store, &options)) ||
        (wants_tls(&options) && (code = tls_load(&store->security.tls, store->error))))
        return code;
    store->timeout = from_ms(options.timeout_ms ? options.timeout_ms : 5000);
    store->max_age_ms = MIN(options.max_age_ms, UINT32_MAX);
    store->cluster.id = options.cluster_id;
    store->cluster.is_confirmed = options.cluster_id != 0;
    store->connection = &store->connections[0];
    store->spare_connection = &store->connections[1];
    store->connection->security = store->spare_connection->security = &store->security;
    store->miss_reason = "nothing was read yet";
    return store->max_age_ms && !(store->hot_keys = hot_keys_open(store)) ? KV_NO_MEMORY : KV_OK;
}

kv_store *kv_store_open_sized(const char *servers, const kv_store_options *options, size_t options_size)
{
    kv_store *store = calloc(1, sizeof *store);
    int code = store ? configure(store, servers, options, options_size) : KV_NO_MEMORY;
    if (code == KV_OK)
        return store;
    strcpy(open_error, code == KV_NO_MEMORY ? "out of memory; free some, and retry" : store->error);
    kv_store_close(store);
    errno = code == KV_NO_MEMORY ? ENOMEM : EINVAL;
    return NULL;
}

void kv_store_close(kv_store *store)
{
    if (store == NULL)
        return;
    connection_close(&store->connections[0]);
    connection_close(&store->connections[1]);
    interruption_close(&store->interruption);
    free(store->suspension.arguments);
    tls_unload(&store->security.tls);
    hot_keys_close(store->hot_keys);
    explicit_bzero(store->security.password, strlen(store->security.password));
    free(store);
}
