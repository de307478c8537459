// Preloaded into a node: adds the seconds in the file JUMPING_CLOCK to its wall clock and to its
// monotonic clock. jumping_clock.py builds it, and raises that number.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define SLEEP_SECONDS_MAX 10

static const volatile int64_t *seconds_ahead;
static int (*real_clock_gettime)(clockid_t, struct timespec *);
static int (*real_clock_nanosleep)(clockid_t, int, const struct timespec *, struct timespec *);
static long (*real_syscall)(long, ...);

__attribute__((constructor)) static void start(void) {
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    real_clock_nanosleep = dlsym(RTLD_NEXT, "clock_nanosleep");
    real_syscall = dlsym(RTLD_NEXT, "syscall");

    int file = open(getenv("JUMPING_CLOCK"), O_RDONLY);
    seconds_ahead = mmap(NULL, sizeof(int64_t), PROT_READ, MAP_SHARED, file, 0);
    if (seconds_ahead == MAP_FAILED) abort();
    close(file);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = real_clock_gettime(clock, time);
    if (clock == CLOCK_REALTIME || clock == CLOCK_MONOTONIC) time->tv_sec += *seconds_ahead;
    return result;
}

// A thread that paces itself by the time of its last step would sleep for as long as a jump.
int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *rest) {
    int is_too_long = flags == 0 && time->tv_sec >= SLEEP_SECONDS_MAX;
    return is_too_long ? 0 : real_clock_nanosleep(clock, flags, time, rest);
}

int nanosleep(const struct timespec *time, struct timespec *rest) {
    errno = clock_nanosleep(CLOCK_MONOTONIC, 0, time, rest);
    return errno ? -1 : 0;
}

// Rust's timed waits give the kernel a deadline, which has to be one of the kernel's clock.
long syscall(long number, ...) {
    long arguments[6];
    va_list list;
    va_start(list, number);
    for (int index = 0; index < 6; index++) arguments[index] = va_arg(list, long);
    va_end(list);

    struct timespec deadline;
    if (number == SYS_futex && (arguments[1] & FUTEX_CMD_MASK) == FUTEX_WAIT_BITSET && arguments[3]) {
        deadline = *(struct timespec *)arguments[3];
        deadline.tv_sec = deadline.tv_sec > *seconds_ahead ? deadline.tv_sec - *seconds_ahead : 0;
        arguments[3] = (long)&deadline;
    }
    return real_syscall(number, arguments[0], arguments[1], arguments[2], arguments[3], arguments[4], arguments[5]);
}
