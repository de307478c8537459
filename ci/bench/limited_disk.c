// The device behind limited_disk.py: a FUSE file in memory, whose reads and writes end when those of a cloud's volume would.
//
//	limited_disk FILE SIZE_BYTES
//
// Each line of the input sets the limits, and is echoed once they hold: operations a second, bytes a second, and the
// seconds of latency. The program ends with its input. One thread does everything, and sleeps until the next reply is due.
#define _GNU_SOURCE
#define FUSE_USE_VERSION 35
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <fuse3/fuse_lowlevel.h>
#include <poll.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

#define BLOCK_BYTES 4096
#define REQUEST_BYTES_MAX (1 << 20)
// The kernel sends no more asynchronous requests than half of this.
#define QUEUE_LENGTH 1024
// A rate that was not used can be made up for within this time, as with a token bucket.
#define CREDIT_SECONDS 0.1

struct rate {
    double per_second;
    // The time until which earlier operations have used the rate up.
    double used_until;
};

struct operation {
    fuse_req_t request;
    bool is_read;
    size_t offset;
    size_t size;
    double ends_at;
};

static struct rate operation_rate = {.per_second = 1e15};
static struct rate byte_rate = {.per_second = 1e15};
static double latency_seconds;

static struct operation queue[QUEUE_LENGTH];
static size_t arrived;
static size_t replied;

// A block that has only ever held zeros is NULL. So gigabytes of blank records take little memory.
static char **blocks;
static char zeros[BLOCK_BYTES];
static size_t device_bytes;

static double monotonic_seconds(void) {
    struct timespec clock;
    clock_gettime(CLOCK_MONOTONIC, &clock);
    return clock.tv_sec + clock.tv_nsec * 1e-9;
}

// Returns the time at which the rate allows this amount.
static double spend(struct rate *rate, double amount, double now) {
    rate->used_until = MAX(rate->used_until, now - CREDIT_SECONDS) + amount / rate->per_second;
    return MAX(rate->used_until, now);
}

static void enqueue(fuse_req_t request, bool is_read, size_t offset, size_t size) {
    if (arrived - replied == QUEUE_LENGTH) errx(1, "more than %d operations are under way", QUEUE_LENGTH);

    double now = monotonic_seconds();
    double by_operations = spend(&operation_rate, 1, now);
    double by_bytes = spend(&byte_rate, size, now);
    double ends_at = MAX(by_operations, by_bytes) + latency_seconds;
    queue[arrived++ % QUEUE_LENGTH] = (struct operation){request, is_read, offset, size, ends_at};
}

static void store(const char *bytes, size_t offset, size_t size) {
    for (size_t done = 0, length; done < size; done += length) {
        char **block = &blocks[(offset + done) / BLOCK_BYTES];
        size_t within = (offset + done) % BLOCK_BYTES;
        length = MIN(size - done, BLOCK_BYTES - within);
        if (!*block && memcmp(bytes + done, zeros, length) == 0) continue;

        if (!*block && !(*block = calloc(1, BLOCK_BYTES))) err(1, "cannot store a block");
        memcpy(*block + within, bytes + done, length);
    }
}

static void reply_with_blocks(const struct operation *read) {
    struct iovec pieces[REQUEST_BYTES_MAX / BLOCK_BYTES + 1];
    int count = 0;
    for (size_t done = 0, length; done < read->size; done += length) {
        char *block = blocks[(read->offset + done) / BLOCK_BYTES];
        size_t within = (read->offset + done) % BLOCK_BYTES;
        length = MIN(read->size - done, BLOCK_BYTES - within);
        pieces[count++] = (struct iovec){(block ? block : zeros) + within, length};
    }
    fuse_reply_iov(read->request, pieces, count);
}

// Replies in the order of arrival. Returns the time until the next reply, or NULL if none is left.
static struct timespec *reply_to_ended(struct timespec *wait) {
    for (; replied < arrived; replied++) {
        const struct operation *oldest = &queue[replied % QUEUE_LENGTH];
        long nanoseconds = (oldest->ends_at - monotonic_seconds()) * 1e9;
        if (nanoseconds > 0) {
            *wait = (struct timespec){nanoseconds / 1000000000, nanoseconds % 1000000000};
            return wait;
        }

        if (oldest->is_read) reply_with_blocks(oldest);
        else fuse_reply_write(oldest->request, oldest->size);
    }
    return NULL;
}

static void on_init(void *, struct fuse_conn_info *connection) {
    connection->max_write = REQUEST_BYTES_MAX;
    connection->max_background = QUEUE_LENGTH / 2;
    connection->congestion_threshold = QUEUE_LENGTH / 2;
}

static void on_getattr(fuse_req_t request, fuse_ino_t inode, struct fuse_file_info *) {
    struct stat attributes = {.st_ino = inode, .st_mode = S_IFREG | 0600, .st_nlink = 1, .st_size = device_bytes};
    fuse_reply_attr(request, &attributes, 1e6);
}

static void on_open(fuse_req_t request, fuse_ino_t, struct fuse_file_info *file) {
    file->direct_io = 1;
    fuse_reply_open(request, file);
}

static void on_read(fuse_req_t request, fuse_ino_t, size_t size, off_t offset, struct fuse_file_info *) {
    if (offset + size > device_bytes || size > REQUEST_BYTES_MAX) {
        fuse_reply_err(request, EINVAL);
        return;
    }
    enqueue(request, true, offset, size);
}

static void on_write(fuse_req_t request, fuse_ino_t, const char *bytes, size_t size, off_t offset, struct fuse_file_info *) {
    if (offset + size > device_bytes) {
        fuse_reply_err(request, ENOSPC);
        return;
    }
    store(bytes, offset, size);
    enqueue(request, false, offset, size);
}

// Returns false at the end of the input.
static bool read_limits(void) {
    char line[200];
    if (!fgets(line, sizeof line, stdin)) return false;
    if (sscanf(line, "%lf %lf %lf", &operation_rate.per_second, &byte_rate.per_second, &latency_seconds) != 3)
        errx(1, "limits are three numbers, and not %s", line);

    fputs(line, stdout);
    fflush(stdout);
    return true;
}

static void serve(struct fuse_session *session) {
    struct pollfd inputs[] = {{fuse_session_fd(session), POLLIN, 0}, {STDIN_FILENO, POLLIN, 0}};
    struct fuse_buf message = {0};
    struct timespec wait;
    fcntl(inputs[0].fd, F_SETFL, O_NONBLOCK);

    while (!fuse_session_exited(session)) {
        if (ppoll(inputs, 2, reply_to_ended(&wait), NULL) < 0) continue;
        if (inputs[1].revents && !read_limits()) return;
        if (inputs[0].revents && fuse_session_receive_buf(session, &message) > 0) fuse_session_process_buf(session, &message);
    }
}

int main(int count, char **arguments) {
    if (count != 3) errx(2, "usage: limited_disk FILE SIZE_BYTES");
    device_bytes = strtoull(arguments[2], NULL, 10);
    blocks = calloc(device_bytes / BLOCK_BYTES + 1, sizeof *blocks);
    if (!blocks) err(1, "cannot hold %zu bytes", device_bytes);

    // By default Linux lets each sleep last 50 microseconds longer.
    prctl(PR_SET_TIMERSLACK, 1);

    struct fuse_lowlevel_ops handlers = {.init = on_init, .getattr = on_getattr, .open = on_open, .read = on_read, .write = on_write};
    struct fuse_args no_options = FUSE_ARGS_INIT(1, arguments);
    struct fuse_session *session = fuse_session_new(&no_options, &handlers, sizeof handlers, NULL);
    if (!session || fuse_session_mount(session, arguments[1]) != 0) errx(1, "cannot mount %s", arguments[1]);

    serve(session);
    fuse_session_unmount(session);
}
