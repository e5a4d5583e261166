/*
 * A resolver for which store.test is 127.0.0.2, ::1, 127.0.0.3 and 127.0.0.1. Link with
 * --wrap=getaddrinfo.
 */
#include <netdb.h>
#include <stddef.h>
#include <string.h>

typedef int resolver(const char *, const char *, const struct addrinfo *, struct addrinfo **);
resolver __real_getaddrinfo, __wrap_getaddrinfo;

int __wrap_getaddrinfo(const char *host, const char *port, const struct addrinfo *hints,
                       struct addrinfo **addresses)
{
    if (strcmp(host, "store.test") != 0)
        return __real_getaddrinfo(host, port, hints, addresses);
    const char *hosts[] = {"127.0.0.2", "::1", "127.0.0.3", "127.0.0.1"};
    for (size_t i = 0; i < 4; i++, addresses = &(*addresses)->ai_next)
        if (__real_getaddrinfo(hosts[i], port, hints, addresses) != 0)
            return EAI_FAIL;
    return 0;
}
