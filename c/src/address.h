/* The address of a node, and the order in which to try the several IP addresses of one name. */
#ifndef ADDRESS_H
#define ADDRESS_H

#include <netinet/in.h>

#include "codes.h"

struct address {
    char text[272];           /* as the application or a node wrote it */
    char host[256], port[8];  /* a host that begins with a slash is a Unix socket */
    struct sockaddr_in6 peer; /* the host's IPv4 or IPv6 address that was tried last */
    bool has_peer_failed;     /* if so, the next connection begins with the host's next address */
    size_t peer_count;        /* the number of nodes that the host may stand for */
};

bool address_parse(struct address *address, const char *text, size_t size);
bool address_is_local(const struct address *address);

/* Put the host's addresses into `peers` in the order to try. Return how many, or -1 without memory. */
ssize_t address_resolve(struct address *address, struct sockaddr_in6 peers[KV_NODES_MAX]);

#endif
