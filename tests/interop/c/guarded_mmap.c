/* AddressSanitizer doesn't know where a mapping ends. So poison the rest of its last page, and put
   more inaccessible memory around it than a slot's two 32-bit sizes can skip. */
#include "guarded_mmap.h"

#include <assert.h>
#include <sanitizer/asan_interface.h>
#include <sys/mman.h>

void *__real_mmap(void *hint, size_t size, int protection, int flags, int fd, off_t offset);
int __real_munmap(void *memory, size_t size);

static const size_t GUARD = 1ul << 34;

const char *mapped_data;
size_t mapped_size;

void *__wrap_mmap(void *hint, size_t size, int protection, int flags, int fd, off_t offset)
{
    char *area = __real_mmap(hint, size + 2 * GUARD, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    assert(area != MAP_FAILED);
    char *memory = __real_mmap(area + GUARD, size, protection, flags | MAP_FIXED, fd, offset);
    assert(memory != MAP_FAILED);
    ASAN_POISON_MEMORY_REGION(memory + size, -size % 4096);
    if (protection == PROT_READ) {
        mapped_data = memory;
        mapped_size = size;
    }
    return memory;
}

int __wrap_munmap(void *memory, size_t size)
{
    ASAN_UNPOISON_MEMORY_REGION((char *) memory + size, -size % 4096);
    return __real_munmap((char *) memory - GUARD, size + 2 * GUARD);
}
