"""`.x` sources with the constructs of docs/rpc/mapping.md."""

TYPES = """
const MOST = 3;
const HUGE = 0x123456789abcdef0123456789;
#define DEFINED 12
#define GREETING "hel'lo"
enum color { RED = 0, GREEN = 2, VERT = 2 };
typedef int i; typedef long lng; typedef int32_t i32; typedef short s; typedef char c;
typedef int16_t i16; typedef int8_t i8;
typedef unsigned int u; typedef u_long ul; typedef uint32_t u32; typedef u_short us;
typedef u_char uc; typedef uint8_t u8; typedef unsigned n;
typedef hyper h; typedef quad_t q; typedef int64_t i64;
typedef unsigned hyper uh; typedef u_quad_t uq; typedef uint64_t u64;
typedef bool b; typedef float f; typedef double d; typedef quadruple quad;
typedef string text<5>; typedef string any_text<>;
typedef opaque data<5>; typedef opaque any_data<>; typedef opaque block[5];
typedef int few<MOST>; typedef int any_ints<>; typedef int pair[2]; typedef bool flags<2>;
typedef color colors[2]; typedef short shorts<3>; typedef uint8_t octets[12];
typedef char name[8]; typedef unsigned char mac<6>; typedef c letters[8];
typedef int *maybe; typedef maybe *twice;
typedef point points<2>; typedef string names<2>; typedef opaque ids<>;
typedef color paint;
struct point { int x; int y; };
struct shape { point at; color fill; opaque id[3]; point *center; point corners[2]; };
union reply switch (color status) {
case RED: string reason<8>;
case GREEN: void;
};
union number switch (int kind) {
case -1: int minus;
case 1: case 2: int small;
default: double large;
};
union either switch (bool yes) { case TRUE: int amount; default: void; };
union same switch (unsigned tag) { case 0: int tag; };
union wide switch (unsigned hyper key) { case 1: int x; case 2: case 3: void; default: void; };
struct outer {
    struct { int in; } part;
    union switch (bool more) { case TRUE: int count; case FALSE: void; } tail;
    enum { ON = 1 } state;
};
"""

LISTS = """
struct plain { int value; plain *next; };
struct named { string name<>; bool last; named *next; };
typedef struct linked *chain;
struct linked { unsigned hyper id; opaque key<4>; chain rest; };
struct directory { chain entries; bool eof; };
struct tree { int id; tree children<>; };
struct family { int id; family *children; family *next; };
union maze switch (bool wall) { case TRUE: void; case FALSE: maze *inside; };
typedef opaque nothing[0];
typedef nothing nothings<>;
"""

AWKWARD = [
    "_", "at", "data", "depth", "end", "limit", "offset", "out", "value", "self_", "flag", "nodes",
    "words", "len", "list", "range", "tuple", "dict", "max", "isinstance", "property", "typing",
    "msgspec", "annotations", "_rt", "_shapes", "print", "type", "object", "id", "s", "_s", "more",
]  # fmt: skip

PROGRAMS = """
struct pair { int a; int b; };
typedef string name<8>;
typedef pair pairs<2>;
program CALC {
    version FIRST {
        int ADD(pair) = 1;
        void PING(void) = 2;
        int NEGATE(int amount) = 3;
    } = 1;
    version SECOND {
        void NULL(void) = 0;
        int ADD(int, int) = 1;
        string JOIN(string, opaque, name first) = 2;
        pairs SWAP(pairs) = 3;
        opaque CLOSE(string len, unsigned hyper timeout) = 4;
        name close(name from) = 5;
        pair *FIND(name) = 6;
    } = 7;
} = 0x20000001;
program OTHER { version ONLY { void PING(void) = 9; } = 1; } = 0x20000002;
"""

CIRCULAR_INCLUDES = {
    "left.x": """
        %#include "right.h"
        enum side { LEFT = 1, RIGHT = 2 };
        struct lnode { int n; rnode *other; };
        struct luse { rside s; rnode r; };
        union lu switch (rside which) { case UP: rnode r; default: void; };
        typedef rnode lalias;
        typedef lalias lmany<3>;
        program LP { version LV { rnode SWAP(lnode, rside) = 1; lalias SAME(lalias) = 2; } = 1; }
            = 0x20000001;
    """,
    "right.x": """
        %#include "left.h"
        enum rside { UP = 1, DOWN = 2 };
        struct rnode { string s<>; lnode *other; };
        struct ruse { side s; lnode l; lalias a; lmany m; };
        typedef lnode ralias;
    """,
}
