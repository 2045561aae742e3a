// Preloaded into nodes. Syncs of a Raft log hang while $SYNCS/hang exists, and the next one fails if $SYNCS/fail does.
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int file) {
    char name[4096], path[4096] = "";
    snprintf(name, sizeof name, "/proc/self/fd/%d", file);
    if (readlink(name, path, sizeof path - 1) > 0 && strstr(path, ".log")) {
        snprintf(name, sizeof name, "%s/hang", getenv("SYNCS"));
        while (!access(name, F_OK)) usleep(10000);
        snprintf(name, sizeof name, "%s/fail", getenv("SYNCS"));
        if (!unlink(name)) return errno = EIO, -1;
    }
    return syscall(SYS_fdatasync, file);
}
