#include "address.h"

#include <arpa/inet.h>
#include <netdb.h>
#include <stdio.h>
#include <sys/param.h>

bool address_parse(struct address *address, const char *text, size_t size)
{
    *address = (struct address) {.peer_count = 1};
    while (size > 0 && text[size - 1] == ' ')
        size--;
    if (size >= sizeof address->text)
        return false;
    text = memcpy(address->text, text, size);
    char *host = address->host, *port = address->port;
    int end = 0;
    if (strncmp(text, "unix://", 7) == 0 || strncmp(text, "tcp://", 6) == 0)
        text = strstr(text, "//") + 2;
    if (text[0] == '/')
        sscanf(text, "%107[^,]%n", host, &end);
    else if (text[0] == '[')
        sscanf(text, "[%255[^]/]]%n:%5[0-9]%n", host, &end, port, &end);
    else if (strchr(text, ':') != strrchr(text, ':')) /* IPv6, which then has no port */
        sscanf(text, "%255[^/ ]%n", host, &end);
    else
        sscanf(text, "%255[^:/ ]%n:%5[0-9]%n", host, &end, port, &end);
    bool has_valid_port = port[0] == '\0' || (atoi(port) > 0 && atoi(port) <= 65535);
    bool is_only_port = text[strspn(text, "0123456789")] == '\0';
    return end > 0 && text[end] == '\0' && has_valid_port && !is_only_port;
}

bool address_is_local(const struct address *address)
{
    struct in_addr ipv4;
    struct in6_addr ipv6;
    return address->host[0] == '/' || strcmp(address->host, "localhost") == 0 ||
           (inet_pton(AF_INET, address->host, &ipv4) == 1 && ntohl(ipv4.s_addr) >> 24 == 127) ||
           (inet_pton(AF_INET6, address->host, &ipv6) == 1 && IN6_IS_ADDR_LOOPBACK(&ipv6));
}

static size_t find_peer(const struct sockaddr_in6 *peers, size_t count, const struct sockaddr_in6 *peer)
{
    size_t i = 0;
    while (i < count && memcmp(&peers[i], peer, sizeof *peer) != 0)
        i++;
    return i;
}

/*
 * The family that the resolver prefers comes first, also after a failure. An IPv6 and an IPv4 address
 * usually belong to the same node, whose policy may allow only one of them.
 */
ssize_t address_resolve(struct address *address, struct sockaddr_in6 peers[KV_NODES_MAX])
{
    /* "localhost" also means ::1, where another user can listen if the node only has IPv4. */
    const char *host = strcmp(address->host, "localhost") == 0 ? "127.0.0.1" : address->host;
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *list;
    int error = getaddrinfo(host, address->port[0] ? address->port : "111", &hints, &list);
    if (error != 0)
        return error == EAI_MEMORY ? -1 : 0;
    size_t total = 0;
    address->peer_count = 1;
    for (int is_preferred = 1; is_preferred >= 0; is_preferred--) {
        struct sockaddr_in6 ring[KV_NODES_MAX] = {0};
        size_t count = 0;
        for (struct addrinfo *info = list; info && total + count < KV_NODES_MAX; info = info->ai_next) {
            if ((info->ai_family == list->ai_family) == is_preferred) {
                memcpy(&ring[count], info->ai_addr, MIN(info->ai_addrlen, sizeof *ring));
                count += find_peer(ring, count, &ring[count]) == count; /* /etc/hosts may repeat one */
            }
        }
        size_t first = find_peer(ring, count, &address->peer);
        first += first < count && address->has_peer_failed;
        for (size_t i = 0; i < count; i++)
            peers[total++] = ring[(first + i) % count];
        address->peer_count = MAX(address->peer_count, count);
    }
    address->has_peer_failed = false;
    freeaddrinfo(list);
    return total;
}
