// One follower's appends of 1 MB, each with its fdatasync: follower_writes MODE FILE. Prints CPU seconds per GB, and MB/s.
//
//   cache     through the page cache
//   drop      the same, and synced pages are dropped
//   direct    whole blocks with O_DIRECT, and the two ends through the cache
//   direct4   the same with four appends in flight, which share a sync; space is reserved first, so that a full disk is noticed

#define _GNU_SOURCE
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

enum { APPEND_BYTES = 1001337, APPENDS = 120, BLOCK_BYTES = 4096, PAGE_BYTES_MAX = 2 << 20, LANES_MAX = 4 };

static char records[APPEND_BYTES];
static int cached, direct;
static long lanes = 1;
static pthread_barrier_t written;

static void check(int has_worked, const char *call) {
    if (!has_worked) {
        perror(call);
        exit(1);
    }
}

static double seconds(clockid_t clock) {
    struct timespec time;
    clock_gettime(clock, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void write_range(int file, const char *bytes, long from, long to) {
    check(pwrite(file, bytes, to - from, from) == to - from, "pwrite");
}

static void append_cached(int drops) {
    long dropped = 0;
    for (long at = 0; at < (long)APPENDS * APPEND_BYTES; at += APPEND_BYTES) {
        write_range(cached, records, at, at + APPEND_BYTES);
        check(fdatasync(cached) == 0, "fdatasync");

        long end = at / PAGE_BYTES_MAX * PAGE_BYTES_MAX;
        if (drops && end > dropped) {
            posix_fadvise(cached, dropped, end - dropped, POSIX_FADV_DONTNEED);
            dropped = end;
        }
    }
}

static void *append_directly(void *lane) {
    char *aligned = aligned_alloc(BLOCK_BYTES, PAGE_BYTES_MAX);
    for (long number = (long)lane; number < APPENDS; number += lanes) {
        long at = number * APPEND_BYTES;
        long end = at + APPEND_BYTES;
        long first_block = (at + BLOCK_BYTES - 1) / BLOCK_BYTES * BLOCK_BYTES;
        long last_block = end / BLOCK_BYTES * BLOCK_BYTES;
        check(lanes == 1 || fallocate(cached, FALLOC_FL_KEEP_SIZE, at, APPEND_BYTES) == 0, "fallocate");

        write_range(cached, records, at, first_block);
        memcpy(aligned, records + first_block - at, last_block - first_block);
        write_range(direct, aligned, first_block, last_block);
        write_range(cached, records + last_block - at, last_block, end);

        if (pthread_barrier_wait(&written) == PTHREAD_BARRIER_SERIAL_THREAD) {
            check(fdatasync(cached) == 0, "fdatasync");
        }
    }
    return NULL;
}

int main(int count, char **arguments) {
    if (count != 3) {
        fputs("usage: follower_writes cache|drop|direct|direct4 FILE\n", stderr);
        return 2;
    }
    const char *mode = arguments[1];
    for (long at = 0; at < APPEND_BYTES; at++) {
        records[at] = rand();
    }
    cached = open(arguments[2], O_WRONLY | O_CREAT | O_EXCL, 0644);
    direct = open(arguments[2], O_WRONLY | O_DIRECT);
    check(cached >= 0 && direct >= 0, arguments[2]);

    double began = seconds(CLOCK_MONOTONIC);
    double cpu = seconds(CLOCK_PROCESS_CPUTIME_ID);
    if (strncmp(mode, "direct", 6) == 0) {
        pthread_t threads[LANES_MAX];
        lanes = strcmp(mode, "direct4") == 0 ? LANES_MAX : 1;
        pthread_barrier_init(&written, NULL, lanes);
        for (long lane = 0; lane < lanes; lane++) {
            pthread_create(&threads[lane], NULL, append_directly, (void *)lane);
        }
        for (long lane = 0; lane < lanes; lane++) {
            pthread_join(threads[lane], NULL);
        }
    } else {
        append_cached(strcmp(mode, "drop") == 0);
    }

    double gigabytes = 1e-9 * APPENDS * APPEND_BYTES;
    printf("%.3f %.0f\n", (seconds(CLOCK_PROCESS_CPUTIME_ID) - cpu) / gigabytes, 1e3 * gigabytes / (seconds(CLOCK_MONOTONIC) - began));
}
