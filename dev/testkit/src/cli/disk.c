/* Preloaded into the command, it stalls or fails writes and flushes, and shifts the time of day. disk.rs has the other side. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { STALL = -1 };

/* `write` and `flush` are 0, STALL or an errno. */
static volatile struct knobs { int64_t write, flush, seconds, is_stalled; } unset, *knobs = &unset;

__attribute__((constructor)) static void map_knobs(void) {
    const char *path = getenv("DISK_KNOBS");
    if (!path) return;
    int file = open(path, O_RDWR);
    knobs = mmap(NULL, sizeof *knobs, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (knobs == MAP_FAILED) abort();
    close(file);
}

static int fails(volatile int64_t *knob) {
    int64_t value;
    while ((value = *knob) == STALL) {
        knobs->is_stalled = 1;
        usleep(5000);
    }
    if (value) errno = (int)value;
    return value != 0;
}

ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t at) {
    if (knobs->write == STALL) {
        /* It stalls in the middle of a page, so that a kill tears it. */
        if (count < 512) return syscall(SYS_pwrite64, file, bytes, count, at);
        syscall(SYS_pwrite64, file, bytes, count / 2, at);
    }
    return fails(&knobs->write) ? -1 : syscall(SYS_pwrite64, file, bytes, count, at);
}

ssize_t pwrite(int file, const void *bytes, size_t count, off_t at) { return pwrite64(file, bytes, count, at); }

int fsync(int file) { return fails(&knobs->flush) ? -1 : syscall(SYS_fsync, file); }

int fdatasync(int file) { return fsync(file); }

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && clock == CLOCK_REALTIME) time->tv_sec += knobs->seconds;
    return result;
}
