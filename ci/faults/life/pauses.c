// Preloaded into a node, this makes its threads lose their cores at random: when they read the
// clock, wake another thread, or change a name on the disk. Two cores then show the orders of
// events that a large machine has. It only sleeps, so Linux could cause each of them, too.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdint.h>
#include <sys/syscall.h>
#include <time.h>

enum {
    PAUSE_MICROS_MAX = 20000,
    // One of so many calls of each kind is followed by a pause.
    CLOCK_CALLS = 500,
    WAKE_CALLS = 100,
    NAME_CALLS = 5,
    SYSCALL_ARGUMENTS = 6,
};

static __thread uint64_t chance __attribute__((tls_model("initial-exec")));

static uint32_t draw(void) {
    // Each thread's variable has another address, which differs from run to run.
    if (chance == 0) chance = (uintptr_t)&chance;

    chance ^= chance << 13;
    chance ^= chance >> 7;
    chance ^= chance << 17;
    return chance >> 16;
}

static void pause_sometimes(uint32_t one_of) {
    if (draw() % one_of != 0) return;

    int callers_errno = errno;
    struct timespec pause = {.tv_nsec = 1000L * (draw() % PAUSE_MICROS_MAX)};
    nanosleep(&pause, NULL);
    errno = callers_errno;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    static int (*real)(clockid_t, struct timespec *);
    if (!real) real = dlsym(RTLD_NEXT, "clock_gettime");

    int result = real(clock, now);
    pause_sometimes(CLOCK_CALLS);
    return result;
}

// Rust wakes a thread by this function, for example when it releases a lock that another one awaits.
long syscall(long number, ...) {
    static long (*real)(long, ...);
    if (!real) real = dlsym(RTLD_NEXT, "syscall");

    long words[SYSCALL_ARGUMENTS];
    va_list arguments;
    va_start(arguments, number);
    for (int index = 0; index < SYSCALL_ARGUMENTS; index++) words[index] = va_arg(arguments, long);
    va_end(arguments);

    long result = real(number, words[0], words[1], words[2], words[3], words[4], words[5]);
    if (number == SYS_futex && (words[1] & FUTEX_CMD_MASK) == FUTEX_WAKE) pause_sometimes(WAKE_CALLS);
    return result;
}

int rename(const char *from, const char *to) {
    static int (*real)(const char *, const char *);
    if (!real) real = dlsym(RTLD_NEXT, "rename");

    int result = real(from, to);
    pause_sometimes(NAME_CALLS);
    return result;
}

int unlink(const char *path) {
    static int (*real)(const char *);
    if (!real) real = dlsym(RTLD_NEXT, "unlink");

    int result = real(path);
    pause_sometimes(NAME_CALLS);
    return result;
}
