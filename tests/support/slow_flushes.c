/* Preloaded into a node. Delays the sync of each table of the store by two seconds, and never that of its journal. */

#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

int fsync(int file) {
    char link[32], path[PATH_MAX] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    /* Keyspace 0 has fjall's own metadata. */
    if (readlink(link, path, sizeof path - 1) > 0 && strstr(path, "/keyspaces/1/tables/")) sleep(2);
    return (int)syscall(SYS_fsync, file);
}
