#!/bin/sh
# A Kerberos realm to try things out, on this host only. It needs no root, and no file outside DIR.
#
#     sh docs/rpc/realm.sh start DIR      create the realm EXAMPLE.TEST in DIR, and start its server
#     . DIR/environment               use it in this shell
#     sh docs/rpc/realm.sh stop DIR       stop the server
#
# The user is alice, with the password alice. DIR/keytab has the keys of the services calc, host, kvd and
# nfs on localhost. Debian: apt-get install krb5-kdc krb5-admin-server krb5-user
set -eu

PATH=$PATH:/usr/sbin:/sbin
port=${KDC_PORT:-18088}

start() {
    mkdir -p "$1"
    dir=$(cd "$1" && pwd)
    cat >"$dir/environment" <<END
export KRB5_CONFIG='$dir/krb5.conf' KRB5_KDC_PROFILE='$dir/kdc.conf'
export KRB5CCNAME='FILE:$dir/tickets' KRB5_KTNAME='FILE:$dir/keytab' KRB5RCACHEDIR='$dir'
END
    cat >"$dir/krb5.conf" <<END
[libdefaults]
    default_realm = EXAMPLE.TEST
    dns_lookup_kdc = false
    dns_canonicalize_hostname = false
    rdns = false
[realms]
    EXAMPLE.TEST = {
        kdc = 127.0.0.1:$port
    }
[domain_realm]
    localhost = EXAMPLE.TEST
END
    cat >"$dir/kdc.conf" <<END
[kdcdefaults]
    kdc_listen = 127.0.0.1:$port
    kdc_tcp_listen = 127.0.0.1:$port
[realms]
    EXAMPLE.TEST = {
        database_name = $dir/principals
        key_stash_file = $dir/stash
        max_life = 10h
    }
[logging]
    kdc = FILE:$dir/kdc.log
END
    . "$dir/environment"
    [ -e "$dir/principals" ] || create "$dir"
    krb5kdc -P "$dir/kdc.pid"
}

create() {
    kdb5_util create -s -P master >/dev/null
    {
        echo addprinc -pw alice alice
        for service in calc host kvd nfs; do
            echo addprinc -randkey "$service/localhost"
            echo ktadd -k "$1/keytab" "$service/localhost"
        done
    } | kadmin.local >/dev/null 2>&1
}

case "${1-} ${2+DIR}" in
"start DIR") start "$2" ;;
"stop DIR") kill "$(cat "$2/kdc.pid")" ;;
*) sed -n '2,/^set/s/^# \{0,1\}//p' "$0" >&2 && exit 2 ;;
esac
