#include "client.h"

#include <stdarg.h>
#include <stdio.h>

void client_close(struct client *client)
{
    cluster_close(&client->cluster);
    interruption_close(&client->interruption);
    free(client->suspension.arguments);
}

int client_fail(struct client *client, int code, const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(client->error, sizeof client->error, format, arguments);
    va_end(arguments);
    return code;
}

void client_require_revision(struct client *client, uint64_t revision)
{
    client->required_at = now();
    client->min_revision = MAX(client->min_revision, revision);
}
