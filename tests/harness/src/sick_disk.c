/* Preloaded shim that breaks fsync and fdatasync. The file MESHKIT_TEST_DISK/PID holds the fault of one process: "hang"
 * blocks the calls for as long as it does, and "fail" makes them return EIO. "log" blocks writes to standard error
 * instead. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

/* Returns the first letter of the fault, or 0. */
static char fault(void) {
    const char *folder = getenv("MESHKIT_TEST_DISK");
    char path[4096], letter = 0;
    snprintf(path, sizeof path, "%s/%d", folder ? folder : "", getpid());
    int file = folder ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file >= 0) {
        if (read(file, &letter, 1) != 1)
            letter = 0;
        close(file);
    }
    return letter;
}

static int sync_file(long call, int file) {
    while (fault() == 'h')
        usleep(20000);
    if (fault() == 'f') {
        errno = EIO;
        return -1;
    }
    return (int)syscall(call, file);
}

int fsync(int file) {
    return sync_file(SYS_fsync, file);
}

int fdatasync(int file) {
    return sync_file(SYS_fdatasync, file);
}

ssize_t write(int file, const void *bytes, size_t length) {
    while (file == STDERR_FILENO && fault() == 'l')
        usleep(20000);
    return syscall(SYS_write, file, bytes, length);
}
