/* Link guarded_mmap.c with -Wl,--wrap=mmap,--wrap=munmap to let AddressSanitizer check mappings. */
#include <stddef.h>

/* The last read-only mapping, which is the DATA of a segment. */
extern const char *mapped_data;
extern size_t mapped_size;
