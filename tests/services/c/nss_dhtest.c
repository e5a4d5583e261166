/*
 * An NSS module that looks up dh_peer's public keys in the file $DH_KEYS, instead of /etc/publickey.
 * Each line has a netname and a key of 48 hexadecimal digits.
 */

#include <errno.h>
#include <nss.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum nss_status _nss_dhtest_getpublickey(const char *netname, char *public_key, int *error)
{
    fprintf(stderr, "getpublickey(%s)\n", netname); /* a test counts the lookups */

    const char *path = getenv("DH_KEYS");
    FILE *file = path == NULL ? NULL : fopen(path, "r");
    if (file == NULL) {
        *error = ENOENT;
        return NSS_STATUS_UNAVAIL;
    }

    enum nss_status status = NSS_STATUS_NOTFOUND;
    char owner[256], key[49];
    while (fscanf(file, "%255s %48s", owner, key) == 2) {
        if (strcmp(owner, netname) == 0) {
            strcpy(public_key, key);
            status = NSS_STATUS_SUCCESS;
            break;
        }
    }
    fclose(file);
    return status;
}
