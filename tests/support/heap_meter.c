/* Preloaded into a node by heap_meter.rs. Counts the bytes that the process holds from glibc's allocator, in the file
 * that HEAP_METER_FILE names: two native 64-bit integers, the current value and the peak. */

#include <errno.h>
#include <fcntl.h>
#include <malloc.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

void *__libc_malloc(size_t size);
void *__libc_calloc(size_t count, size_t size);
void *__libc_realloc(void *block, size_t size);
void *__libc_memalign(size_t alignment, size_t size);
void __libc_free(void *block);

struct counts {
    _Atomic int64_t current;
    _Atomic int64_t peak;
};

/* The loader allocates before any constructor runs. */
static struct counts early;
static struct counts *counts = &early;

__attribute__((constructor)) static void map_file(void) {
    const char *path = getenv("HEAP_METER_FILE");
    int file = path ? open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600) : -1;
    if (file < 0 || ftruncate(file, sizeof early) != 0) abort();
    struct counts *mapped = mmap(NULL, sizeof early, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED) abort();
    close(file);
    *mapped = early;
    counts = mapped;
}

static int64_t size_of(void *block) { return (int64_t)malloc_usable_size(block); }

static void add(int64_t bytes) {
    int64_t current = atomic_fetch_add(&counts->current, bytes) + bytes;
    int64_t peak = counts->peak;
    while (peak < current && !atomic_compare_exchange_weak(&counts->peak, &peak, current)) {
    }
}

static void *counted(void *block) {
    add(size_of(block));
    return block;
}

void *malloc(size_t size) { return counted(__libc_malloc(size)); }

void *calloc(size_t count, size_t size) { return counted(__libc_calloc(count, size)); }

void *memalign(size_t alignment, size_t size) { return counted(__libc_memalign(alignment, size)); }

void *aligned_alloc(size_t alignment, size_t size) { return memalign(alignment, size); }

int posix_memalign(void **block, size_t alignment, size_t size) {
    *block = memalign(alignment, size);
    return *block ? 0 : ENOMEM;
}

void *realloc(void *block, size_t size) {
    int64_t before = size_of(block);
    void *moved = __libc_realloc(block, size);
    /* A failure keeps the old block, and a size of 0 frees it. */
    if (moved || size == 0) add(size_of(moved) - before);
    return moved;
}

void free(void *block) {
    add(-size_of(block));
    __libc_free(block);
}
