/* An interface with types of each kind. Its compiled module must work with all later versions. */

const READER_MAX = 20;

enum state { FREE = 1, LENT = 2 };

struct position {
    int shelf;
    hyper number;
    unsigned short floor;
    float height;
    double width;
    bool locked;
};

union loan switch (state now) {
case FREE:
    void;
case LENT:
    string reader<READER_MAX>;
};

union note switch (int kind) {
case 1:
    string text<>;
default:
    opaque data<>;
};

/* Linked lists. */
struct page_numbers {
    int page;
    page_numbers *next;
};

struct notes {
    note first;
    notes *next;
};

typedef opaque digest[16];

struct book {
    string title<100>;
    opaque cover<>;
    digest checksum;
    char code[4];
    char letters<>;
    position place;
    position copies[2];
    loan now;
    loan earlier<3>;
    unsigned int *year;
    position *reserved;
    state states<>;
    hyper numbers<>;
    string authors<5>;
    page_numbers *marked;
    book *sequel;
    notes *remarks;
};

typedef book books<>;

program LIBRARY {
    version LIBRARY_V1 {
        void CLOSE(void) = 1;
        books ADD(book) = 2;
        position FIND(string, unsigned int) = 3;
    } = 1;
} = 0x20000077;
