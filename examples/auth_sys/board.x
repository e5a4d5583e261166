/* A notice board with room for one notice. */

struct notice {
    unsigned int author;    /* the user id of the caller who posted it */
    string text<200>;
};

typedef string notice_text<200>;

program BOARD_PROG {
    version BOARD_V1 {
        notice READ_NOTICE(void) = 1;
        void POST_NOTICE(notice_text) = 2;
    } = 1;
} = 0x20000098;
