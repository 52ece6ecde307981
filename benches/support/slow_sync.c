/* Preloaded into a broker. Adds 5 ms to each sync, like a network disk. */

#include <sys/syscall.h>
#include <unistd.h>

static int sync_slowly(long call, int file) {
    usleep(5000);
    return (int)syscall(call, file);
}

int fsync(int file) { return sync_slowly(SYS_fsync, file); }

int fdatasync(int file) { return sync_slowly(SYS_fdatasync, file); }
