/* Preloaded into a node. Every sync waits for as long as the file named by HANGING_DISK_FILE exists. */

#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int sync_later(long call, int file) {
    const char *flag = getenv("HANGING_DISK_FILE");
    while (flag && access(flag, F_OK) == 0) usleep(20000);
    return (int)syscall(call, file);
}

int fsync(int file) { return sync_later(SYS_fsync, file); }

int fdatasync(int file) { return sync_later(SYS_fdatasync, file); }
