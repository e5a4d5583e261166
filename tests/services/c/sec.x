/* The interface of the C peers in the tests of Kerberos and TLS. */

typedef opaque payload<>;

struct pair {
    int a;
    int b;
};

/* The caller, as the server has authenticated it. */
struct who {
    string principal<>;
    int flavor;
    int service; /* the protection of RPCSEC_GSS, as RFC 2203 numbers it, or 0 */
};

program SECPROG {
    version SECVERS {
        int ADD(pair) = 1;
        payload ECHO(payload) = 2;
        who WHOAMI(void) = 3;
    } = 1;
} = 0x20004444;
