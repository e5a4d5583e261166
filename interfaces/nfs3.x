/*
 * NFS version 3 and its MOUNT protocol (RFC 1813).
 *
 * Where RFC 1813 has a struct with a single member, or a union whose arms are all the same, this
 * file has only the member or the arm. This makes no difference on the wire.
 */

const FHSIZE3 = 64;
const MNTPATHLEN = 1024;
const MNTNAMLEN = 255;

typedef opaque fhandle3<FHSIZE3>;
typedef string dirpath<MNTPATHLEN>;
typedef string name<MNTNAMLEN>;

enum mountstat3 {
    MNT3_OK = 0,
    MNT3ERR_PERM = 1,
    MNT3ERR_NOENT = 2,
    MNT3ERR_IO = 5,
    MNT3ERR_ACCES = 13,
    MNT3ERR_NOTDIR = 20,
    MNT3ERR_INVAL = 22,
    MNT3ERR_NAMETOOLONG = 63,
    MNT3ERR_NOTSUPP = 10004,
    MNT3ERR_SERVERFAULT = 10006
};

struct mountres3_ok {
    fhandle3 fhandle;
    int auth_flavors<>;
};

union mountres3 switch (mountstat3 fhs_status) {
case MNT3_OK:
    mountres3_ok mountinfo;
default:
    void;
};

/* A linked list of the mounts that clients have reported to the server. */
struct mountbody {
    name ml_hostname;
    dirpath ml_directory;
    mountbody *ml_next;
};

typedef mountbody *mountlist;

struct groupnode {
    name gr_name;
    groupnode *gr_next;
};

struct exportnode {
    dirpath ex_dir;
    groupnode *ex_groups;
    exportnode *ex_next;
};

typedef exportnode *exports;

program MOUNT_PROGRAM {
    version MOUNT_V3 {
        void MOUNTPROC3_NULL(void) = 0;
        mountres3 MOUNTPROC3_MNT(dirpath) = 1;
        mountlist MOUNTPROC3_DUMP(void) = 2;
        void MOUNTPROC3_UMNT(dirpath) = 3;
        void MOUNTPROC3_UMNTALL(void) = 4;
        exports MOUNTPROC3_EXPORT(void) = 5;
    } = 3;
} = 100005;

const NFS3_FHSIZE = 64;
const NFS3_COOKIEVERFSIZE = 8;
const NFS3_CREATEVERFSIZE = 8;
const NFS3_WRITEVERFSIZE = 8;

typedef unsigned hyper uint64;
typedef unsigned int uint32;
typedef string filename3<>;
typedef string nfspath3<>;
typedef opaque cookieverf3[NFS3_COOKIEVERFSIZE];
typedef opaque createverf3[NFS3_CREATEVERFSIZE];
typedef opaque writeverf3[NFS3_WRITEVERFSIZE];

enum nfsstat3 {
    NFS3_OK = 0,
    NFS3ERR_PERM = 1,
    NFS3ERR_NOENT = 2,
    NFS3ERR_IO = 5,
    NFS3ERR_NXIO = 6,
    NFS3ERR_ACCES = 13,
    NFS3ERR_EXIST = 17,
    NFS3ERR_XDEV = 18,
    NFS3ERR_NODEV = 19,
    NFS3ERR_NOTDIR = 20,
    NFS3ERR_ISDIR = 21,
    NFS3ERR_INVAL = 22,
    NFS3ERR_FBIG = 27,
    NFS3ERR_NOSPC = 28,
    NFS3ERR_ROFS = 30,
    NFS3ERR_MLINK = 31,
    NFS3ERR_NAMETOOLONG = 63,
    NFS3ERR_NOTEMPTY = 66,
    NFS3ERR_DQUOT = 69,
    NFS3ERR_STALE = 70,
    NFS3ERR_REMOTE = 71,
    NFS3ERR_BADHANDLE = 10001,
    NFS3ERR_NOT_SYNC = 10002,
    NFS3ERR_BAD_COOKIE = 10003,
    NFS3ERR_NOTSUPP = 10004,
    NFS3ERR_TOOSMALL = 10005,
    NFS3ERR_SERVERFAULT = 10006,
    NFS3ERR_BADTYPE = 10007,
    NFS3ERR_JUKEBOX = 10008
};

enum ftype3 {
    NF3REG = 1,
    NF3DIR = 2,
    NF3BLK = 3,
    NF3CHR = 4,
    NF3LNK = 5,
    NF3SOCK = 6,
    NF3FIFO = 7
};

struct specdata3 {
    uint32 specdata1;
    uint32 specdata2;
};

struct nfs_fh3 {
    opaque data<NFS3_FHSIZE>;
};

struct nfstime3 {
    uint32 seconds;
    uint32 nseconds;
};

struct fattr3 {
    ftype3 type;
    uint32 mode;
    uint32 nlink;
    uint32 uid;
    uint32 gid;
    uint64 size;
    uint64 used;
    specdata3 rdev;
    uint64 fsid;
    uint64 fileid;
    nfstime3 atime;
    nfstime3 mtime;
    nfstime3 ctime;
};

union post_op_attr switch (bool attributes_follow) {
case TRUE:
    fattr3 attributes;
case FALSE:
    void;
};

union post_op_fh3 switch (bool handle_follows) {
case TRUE:
    nfs_fh3 handle;
case FALSE:
    void;
};

/* A file's attributes before an operation, which tell a client whether its cache was still
   valid. */
struct wcc_attr {
    uint64 size;
    nfstime3 mtime;
    nfstime3 ctime;
};

union pre_op_attr switch (bool attributes_follow) {
case TRUE:
    wcc_attr attributes;
case FALSE:
    void;
};

struct wcc_data {
    pre_op_attr before;
    post_op_attr after;
};

/* Attributes to set. */

enum time_how {
    DONT_CHANGE = 0,
    SET_TO_SERVER_TIME = 1,
    SET_TO_CLIENT_TIME = 2
};

union set_uint32 switch (bool set_it) {
case TRUE:
    uint32 value;
default:
    void;
};

union set_size3 switch (bool set_it) {
case TRUE:
    uint64 size;
default:
    void;
};

union set_time switch (time_how set_it) {
case SET_TO_CLIENT_TIME:
    nfstime3 time;
default:
    void;
};

struct sattr3 {
    set_uint32 mode;
    set_uint32 uid;
    set_uint32 gid;
    set_size3 size;
    set_time atime;
    set_time mtime;
};

union GETATTR3res switch (nfsstat3 status) {
case NFS3_OK:
    fattr3 obj_attributes;
default:
    void;
};

/* Set the attributes only if the file still has this ctime. */
union sattrguard3 switch (bool check) {
case TRUE:
    nfstime3 obj_ctime;
case FALSE:
    void;
};

struct SETATTR3args {
    nfs_fh3 object;
    sattr3 new_attributes;
    sattrguard3 guard;
};

struct SETATTR3res {
    nfsstat3 status;
    wcc_data obj_wcc;
};

struct diropargs3 {
    nfs_fh3 dir;
    filename3 name;
};

struct LOOKUP3resok {
    nfs_fh3 object;
    post_op_attr obj_attributes;
    post_op_attr dir_attributes;
};

union LOOKUP3res switch (nfsstat3 status) {
case NFS3_OK:
    LOOKUP3resok resok;
default:
    post_op_attr dir_attributes;
};

/* Bits of `access`. */
const ACCESS3_READ = 0x0001;
const ACCESS3_LOOKUP = 0x0002;
const ACCESS3_MODIFY = 0x0004;
const ACCESS3_EXTEND = 0x0008;
const ACCESS3_DELETE = 0x0010;
const ACCESS3_EXECUTE = 0x0020;

struct ACCESS3args {
    nfs_fh3 object;
    uint32 access;
};

struct ACCESS3resok {
    post_op_attr obj_attributes;
    uint32 access;
};

union ACCESS3res switch (nfsstat3 status) {
case NFS3_OK:
    ACCESS3resok resok;
default:
    post_op_attr obj_attributes;
};

struct READLINK3resok {
    post_op_attr symlink_attributes;
    nfspath3 data;
};

union READLINK3res switch (nfsstat3 status) {
case NFS3_OK:
    READLINK3resok resok;
default:
    post_op_attr symlink_attributes;
};

struct READ3args {
    nfs_fh3 file;
    uint64 offset;
    uint32 count;
};

struct READ3resok {
    post_op_attr file_attributes;
    uint32 count;
    bool eof;
    opaque data<>;
};

union READ3res switch (nfsstat3 status) {
case NFS3_OK:
    READ3resok resok;
default:
    post_op_attr file_attributes;
};

enum stable_how {
    UNSTABLE = 0,
    DATA_SYNC = 1,
    FILE_SYNC = 2
};

struct WRITE3args {
    nfs_fh3 file;
    uint64 offset;
    uint32 count;
    stable_how stable;
    opaque data<>;
};

/* If `verf` changes, the server may have lost uncommitted data, which the client must resend. */
struct WRITE3resok {
    wcc_data file_wcc;
    uint32 count;
    stable_how committed;
    writeverf3 verf;
};

union WRITE3res switch (nfsstat3 status) {
case NFS3_OK:
    WRITE3resok resok;
default:
    wcc_data file_wcc;
};

enum createmode3 {
    UNCHECKED = 0,
    GUARDED = 1,
    EXCLUSIVE = 2
};

union createhow3 switch (createmode3 mode) {
case UNCHECKED:
case GUARDED:
    sattr3 obj_attributes;
case EXCLUSIVE:
    createverf3 verf;
};

struct CREATE3args {
    diropargs3 where;
    createhow3 how;
};

struct MKDIR3args {
    diropargs3 where;
    sattr3 attributes;
};

struct SYMLINK3args {
    diropargs3 where;
    sattr3 symlink_attributes;
    nfspath3 symlink_data;
};

struct devicedata3 {
    sattr3 dev_attributes;
    specdata3 spec;
};

union mknoddata3 switch (ftype3 type) {
case NF3CHR:
case NF3BLK:
    devicedata3 device;
case NF3SOCK:
case NF3FIFO:
    sattr3 pipe_attributes;
default:
    void;
};

struct MKNOD3args {
    diropargs3 where;
    mknoddata3 what;
};

/* The result of CREATE, MKDIR, SYMLINK and MKNOD. */
struct CREATE3resok {
    post_op_fh3 obj;
    post_op_attr obj_attributes;
    wcc_data dir_wcc;
};

union CREATE3res switch (nfsstat3 status) {
case NFS3_OK:
    CREATE3resok resok;
default:
    wcc_data dir_wcc;
};

/* The result of REMOVE and RMDIR. */
struct REMOVE3res {
    nfsstat3 status;
    wcc_data dir_wcc;
};

struct RENAME3args {
    diropargs3 from;
    diropargs3 to;
};

struct RENAME3res {
    nfsstat3 status;
    wcc_data fromdir_wcc;
    wcc_data todir_wcc;
};

struct LINK3args {
    nfs_fh3 file;
    diropargs3 link;
};

struct LINK3res {
    nfsstat3 status;
    post_op_attr file_attributes;
    wcc_data linkdir_wcc;
};

struct READDIR3args {
    nfs_fh3 dir;
    uint64 cookie;
    cookieverf3 cookieverf;
    uint32 count;
};

struct entry3 {
    uint64 fileid;
    filename3 name;
    uint64 cookie;
    entry3 *nextentry;
};

struct dirlist3 {
    entry3 *entries;
    bool eof;
};

struct READDIR3resok {
    post_op_attr dir_attributes;
    cookieverf3 cookieverf;
    dirlist3 reply;
};

union READDIR3res switch (nfsstat3 status) {
case NFS3_OK:
    READDIR3resok resok;
default:
    post_op_attr dir_attributes;
};

/* `dircount` limits the total size of names, cookies and file ids; `maxcount` limits the size of
   the whole result. Both are in bytes. */
struct READDIRPLUS3args {
    nfs_fh3 dir;
    uint64 cookie;
    cookieverf3 cookieverf;
    uint32 dircount;
    uint32 maxcount;
};

struct entryplus3 {
    uint64 fileid;
    filename3 name;
    uint64 cookie;
    post_op_attr name_attributes;
    post_op_fh3 name_handle;
    entryplus3 *nextentry;
};

struct dirlistplus3 {
    entryplus3 *entries;
    bool eof;
};

struct READDIRPLUS3resok {
    post_op_attr dir_attributes;
    cookieverf3 cookieverf;
    dirlistplus3 reply;
};

union READDIRPLUS3res switch (nfsstat3 status) {
case NFS3_OK:
    READDIRPLUS3resok resok;
default:
    post_op_attr dir_attributes;
};

/* Byte and file counts: total, free, and available to the caller. */
struct FSSTAT3resok {
    post_op_attr obj_attributes;
    uint64 tbytes;
    uint64 fbytes;
    uint64 abytes;
    uint64 tfiles;
    uint64 ffiles;
    uint64 afiles;
    uint32 invarsec;
};

union FSSTAT3res switch (nfsstat3 status) {
case NFS3_OK:
    FSSTAT3resok resok;
default:
    post_op_attr obj_attributes;
};

/* Bits of `properties`. */
const FSF3_LINK = 0x0001;
const FSF3_SYMLINK = 0x0002;
const FSF3_HOMOGENEOUS = 0x0008;
const FSF3_CANSETTIME = 0x0010;

struct FSINFO3resok {
    post_op_attr obj_attributes;
    uint32 rtmax;
    uint32 rtpref;
    uint32 rtmult;
    uint32 wtmax;
    uint32 wtpref;
    uint32 wtmult;
    uint32 dtpref;
    uint64 maxfilesize;
    nfstime3 time_delta;
    uint32 properties;
};

union FSINFO3res switch (nfsstat3 status) {
case NFS3_OK:
    FSINFO3resok resok;
default:
    post_op_attr obj_attributes;
};

struct PATHCONF3resok {
    post_op_attr obj_attributes;
    uint32 linkmax;
    uint32 name_max;
    bool no_trunc;
    bool chown_restricted;
    bool case_insensitive;
    bool case_preserving;
};

union PATHCONF3res switch (nfsstat3 status) {
case NFS3_OK:
    PATHCONF3resok resok;
default:
    post_op_attr obj_attributes;
};

struct COMMIT3args {
    nfs_fh3 file;
    uint64 offset;
    uint32 count;
};

struct COMMIT3resok {
    wcc_data file_wcc;
    writeverf3 verf;
};

union COMMIT3res switch (nfsstat3 status) {
case NFS3_OK:
    COMMIT3resok resok;
default:
    wcc_data file_wcc;
};

program NFS_PROGRAM {
    version NFS_V3 {
        void NFSPROC3_NULL(void) = 0;
        GETATTR3res NFSPROC3_GETATTR(nfs_fh3) = 1;
        SETATTR3res NFSPROC3_SETATTR(SETATTR3args) = 2;
        LOOKUP3res NFSPROC3_LOOKUP(diropargs3) = 3;
        ACCESS3res NFSPROC3_ACCESS(ACCESS3args) = 4;
        READLINK3res NFSPROC3_READLINK(nfs_fh3) = 5;
        READ3res NFSPROC3_READ(READ3args) = 6;
        WRITE3res NFSPROC3_WRITE(WRITE3args) = 7;
        CREATE3res NFSPROC3_CREATE(CREATE3args) = 8;
        CREATE3res NFSPROC3_MKDIR(MKDIR3args) = 9;
        CREATE3res NFSPROC3_SYMLINK(SYMLINK3args) = 10;
        CREATE3res NFSPROC3_MKNOD(MKNOD3args) = 11;
        REMOVE3res NFSPROC3_REMOVE(diropargs3) = 12;
        REMOVE3res NFSPROC3_RMDIR(diropargs3) = 13;
        RENAME3res NFSPROC3_RENAME(RENAME3args) = 14;
        LINK3res NFSPROC3_LINK(LINK3args) = 15;
        READDIR3res NFSPROC3_READDIR(READDIR3args) = 16;
        READDIRPLUS3res NFSPROC3_READDIRPLUS(READDIRPLUS3args) = 17;
        FSSTAT3res NFSPROC3_FSSTAT(nfs_fh3) = 18;
        FSINFO3res NFSPROC3_FSINFO(nfs_fh3) = 19;
        PATHCONF3res NFSPROC3_PATHCONF(nfs_fh3) = 20;
        COMMIT3res NFSPROC3_COMMIT(COMMIT3args) = 21;
    } = 3;
} = 100003;
