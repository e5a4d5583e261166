/* Makes its first call in an exit handler that runs after OpenSSL's. With an argument, it uses OpenSSL itself. */
#include <kv_store.h>
#include <openssl/ssl.h>
#include <stdio.h>
#include <stdlib.h>

static kv_store *store;

static void say_goodbye(void)
{
    puts(kv_store_put(store, KV_STRING("k"), KV_STRING("v"), NULL) == KV_OK ? "done" : kv_store_error(store));
    kv_store_close(store);
}

int main(int argc, char **argv)
{
    (void) argv;
    atexit(say_goodbye);
    if (argc > 1)
        OPENSSL_init_ssl(0, NULL);
    store = kv_store_open(NULL, NULL);
    return 0;
}
