/*
 * A calculator for 32-bit integers: program 0x31230000.
 *
 * Version 1 returns a plain `int`. If the result overflows, the call fails with SYSTEM_ERR.
 *
 * Version 2 adds DIVIDE and returns a status with each result. The server offers both versions on
 * the same port, so version 1 clients keep working.
 */

/* Status codes of version 2. Future servers may add more. */
const CALC_OK = 0;
const CALC_DIVISION_BY_ZERO = 1;
const CALC_OVERFLOW = 2;

const CALC_MESSAGE_MAX = 255;

struct operands {
    int a;
    int b;
};

/* A version 2 result. The default arm lets old clients decode new status codes. */
union answer switch (int status) {
case CALC_OK:
    int value;
case CALC_DIVISION_BY_ZERO:
    void;
case CALC_OVERFLOW:
    void;
default:
    string message<CALC_MESSAGE_MAX>;
};

program CALC_PROG {
    version CALC_V1 {
        /* a + b */
        int ADD(operands) = 1;
        /* a - b */
        int SUBTRACT(operands) = 2;
        /* a * b */
        int MULTIPLY(operands) = 3;
    } = 1;
    version CALC_V2 {
        /* a + b */
        answer ADD(operands) = 1;
        /* a - b */
        answer SUBTRACT(operands) = 2;
        /* a * b */
        answer MULTIPLY(operands) = 3;
        /* a / b, truncated toward zero as in C */
        answer DIVIDE(operands) = 4;
    } = 2;
} = 0x31230000;
