/* Preloaded into the command, it sets the monotonic clock ahead by one second for each byte of the file $SKIPPED. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long (*real_syscall)(long, ...);
static const char *path;

__attribute__((constructor)) static void prepare(void) {
    real_syscall = dlsym(RTLD_NEXT, "syscall");
    path = getenv("SKIPPED");
}

static time_t skipped_seconds(void) {
    struct stat file;
    return path && stat(path, &file) == 0 ? file.st_size : 0;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = real_syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && clock == CLOCK_MONOTONIC) time->tv_sec += skipped_seconds();
    return result;
}

/* Rust's threads wait until a moment of that clock, which the kernel must get without the skipped time. */
long syscall(long number, ...) {
    long arguments[6];
    va_list list;
    va_start(list, number);
    for (int index = 0; index < 6; index++) arguments[index] = va_arg(list, long);
    va_end(list);

    struct timespec deadline;
    if (number == SYS_futex && (int)arguments[1] == FUTEX_WAIT_BITSET_PRIVATE && arguments[3]) {
        deadline = *(struct timespec *)arguments[3];
        deadline.tv_sec -= skipped_seconds();
        if (deadline.tv_sec < 0) deadline.tv_sec = 0;
        arguments[3] = (long)&deadline;
    }
    return real_syscall(number, arguments[0], arguments[1], arguments[2], arguments[3], arguments[4], arguments[5]);
}
