/* The stock of a warehouse. inventory_server.py says how to run it. */

typedef string article_name<64>;

struct order {
    article_name article;
    unsigned int count;
};

enum take_status {
    TAKEN = 0,
    TOO_FEW = 1
};

/* A failure that callers expect is part of the result. */
union take_result switch (take_status status) {
case TAKEN:
    unsigned int remaining;
case TOO_FEW:
    unsigned int available;
};

program INVENTORY_PROG {
    version INVENTORY_V1 {
        void ADD(order) = 1;
        take_result TAKE(order) = 2;
    } = 1;
} = 0x20000097;
