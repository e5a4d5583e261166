/* A program or a plug-in that knows only the installed library. It is valid as C99 and as C++. */
#include <kv_store.h>
#include <stdio.h>
#include <stdlib.h>

/* libtirpc's headers have these names, too. */
enum outcome { SUCCESS, CALL, REPLY };

int use_store(void)
{
    char *value;
    kv_store *store = kv_store_open(NULL, NULL);
    int code = kv_store_put(store, KV_STRING("greeting"), KV_STRING("hello"), NULL);
    if (code == KV_OK && (code = kv_store_get(store, KV_STRING("greeting"), &value, NULL)) == KV_OK) {
        printf("%s %d %d\n", value, KV_STORE_VERSION, kv_store_version());
        free(value);
    } else {
        puts(kv_store_error(store));
    }
    kv_store_close(store);
    return code == KV_OK ? SUCCESS : REPLY;
}

int main(void)
{
    return use_store();
}
