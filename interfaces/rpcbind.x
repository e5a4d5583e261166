/*
 * rpcbind and the older portmapper: program 100000 (RFC 1833).
 *
 * Version 2 uses port numbers; versions 3 and 4 use universal addresses.
 */

/* The RFC sets no length limits. */

/* RFC 1833 section 3.1: protocol numbers of version 2. */
const IPPROTO_TCP = 6;
const IPPROTO_UDP = 17;

/* An entry of version 2: an IPv4 port. */
struct mapping {
    unsigned int prog;
    unsigned int vers;
    unsigned int prot;
    unsigned int port;
};

/* The result of DUMP in version 2, a linked list. */
struct pmaplist {
    mapping map;
    struct pmaplist *next;
};

typedef pmaplist *pmaplist_ptr;

/* A call to forward to the given procedure. */
struct call_args {
    unsigned int prog;
    unsigned int vers;
    unsigned int proc;
    opaque args<>;
};

/* The port of the procedure that was called, and its result. */
struct call_result {
    unsigned int port;
    opaque res<>;
};

/*
 * An entry of versions 3 and 4. r_netid is a transport ("tcp", "udp6", "local"), r_addr a universal
 * address (RFC 5665 section 5.2), r_owner a user.
 */
struct rpcb {
    unsigned int r_prog;
    unsigned int r_vers;
    string r_netid<>;
    string r_addr<>;
    string r_owner<>;
};

/* The result of DUMP, a linked list. */
struct rp__list {
    rpcb rpcb_map;
    struct rp__list *rpcb_next;
};

typedef rp__list *rpcblist_ptr;

/* A call to forward to the given procedure. */
struct rpcb_rmtcallargs {
    unsigned int prog;
    unsigned int vers;
    unsigned int proc;
    opaque args<>;
};

/* The universal address of the procedure that was called, and its result. */
struct rpcb_rmtcallres {
    string addr<>;
    opaque results<>;
};

/* A transport of a service, in the result of GETADDRLIST. */
struct rpcb_entry {
    string r_maddr<>;
    string r_nc_netid<>;
    unsigned int r_nc_semantics;
    string r_nc_protofmly<>;
    string r_nc_proto<>;
};

struct rpcb_entry_list {
    rpcb_entry rpcb_entry_map;
    struct rpcb_entry_list *rpcb_entry_next;
};

typedef rpcb_entry_list *rpcb_entry_list_ptr;

/* A transport address in the format of the system's socket calls. */
struct rpcb_netbuf {
    unsigned int maxlen;
    opaque buf<>;
};

program RPCBPROG {
    version PMAP_VERS {
        bool PMAPPROC_SET(mapping) = 1;
        bool PMAPPROC_UNSET(mapping) = 2;
        /* Return the port, or 0 if nothing is registered. */
        unsigned int PMAPPROC_GETPORT(mapping) = 3;
        pmaplist_ptr PMAPPROC_DUMP(void) = 4;
        /* Forward a call. There is a reply only if the call succeeds. */
        call_result PMAPPROC_CALLIT(call_args) = 5;
    } = 2;
    version RPCBVERS {
        bool RPCBPROC_SET(rpcb) = 1;
        bool RPCBPROC_UNSET(rpcb) = 2;
        /* Return the universal address, or "" if nothing is registered. */
        string RPCBPROC_GETADDR(rpcb) = 3;
        rpcblist_ptr RPCBPROC_DUMP(void) = 4;
        rpcb_rmtcallres RPCBPROC_CALLIT(rpcb_rmtcallargs) = 5;
        /* Return the time in seconds since 1970-01-01 UTC. */
        unsigned int RPCBPROC_GETTIME(void) = 6;
        rpcb_netbuf RPCBPROC_UADDR2TADDR(string) = 7;
        string RPCBPROC_TADDR2UADDR(rpcb_netbuf) = 8;
    } = 3;
    version RPCBVERS4 {
        bool RPCBPROC_SET(rpcb) = 1;
        bool RPCBPROC_UNSET(rpcb) = 2;
        string RPCBPROC_GETADDR(rpcb) = 3;
        rpcblist_ptr RPCBPROC_DUMP(void) = 4;
        rpcb_rmtcallres RPCBPROC_BCAST(rpcb_rmtcallargs) = 5;
        unsigned int RPCBPROC_GETTIME(void) = 6;
        rpcb_netbuf RPCBPROC_UADDR2TADDR(string) = 7;
        string RPCBPROC_TADDR2UADDR(rpcb_netbuf) = 8;
        /* Like GETADDR, but the version must match exactly. */
        string RPCBPROC_GETVERSADDR(rpcb) = 9;
        rpcb_rmtcallres RPCBPROC_INDIRECT(rpcb_rmtcallargs) = 10;
        /* Return all transports of the version in the caller's address family. */
        rpcb_entry_list_ptr RPCBPROC_GETADDRLIST(rpcb) = 11;
    } = 4;
} = 100000;
