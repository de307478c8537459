// The network behind zones.py: relays TCP from 127.0.0.2 to the same ports of 127.0.0.1, and delays both directions.
//
//	zones ONE_WAY_MICROSECONDS PORT...
//
// It prints a line once it listens, and ends with its input. Bytes wait in a pipe, so they are never copied.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

#define PIPE_BYTES (1 << 20)
#define DELIVERIES_MAX 256
#define SECOND 1000000000

struct link {
    int source;
    int sink;
};

struct delivery {
    int64_t due_ns;
    ssize_t size;
};

static int64_t one_way_ns;

static int64_t monotonic_ns(void) {
    struct timespec clock;
    clock_gettime(CLOCK_MONOTONIC, &clock);
    return (int64_t)clock.tv_sec * SECOND + clock.tv_nsec;
}

static bool deliver(int pipe, int sink, ssize_t size) {
    for (ssize_t moved; size > 0; size -= moved) {
        moved = splice(pipe, NULL, sink, NULL, size, 0);
        if (moved <= 0) return false;
    }
    return true;
}

// Carries one direction of a connection, until its source has ended or its sink has failed.
static void *carry(void *argument) {
    const struct link *link = argument;
    int held[2];
    if (pipe(held) != 0 || fcntl(held[0], F_SETPIPE_SZ, PIPE_BYTES) < 0) err(1, "cannot make a pipe");

    struct delivery deliveries[DELIVERIES_MAX];
    size_t received = 0;
    size_t delivered = 0;
    bool is_open = true;
    bool is_full = false;
    while (is_open || delivered < received) {
        const struct delivery *next = delivered < received ? &deliveries[delivered % DELIVERIES_MAX] : NULL;
        int64_t wait_ns = next ? next->due_ns - monotonic_ns() : 0;
        if (next && wait_ns <= 0) {
            if (!deliver(held[0], link->sink, next->size)) break;
            delivered++;
            is_full = false;
            continue;
        }

        struct pollfd source = {is_open && !is_full ? link->source : -1, POLLIN, 0};
        struct timespec wait = {wait_ns / SECOND, wait_ns % SECOND};
        if (ppoll(&source, 1, next ? &wait : NULL, NULL) <= 0) continue;

        ssize_t size = splice(link->source, NULL, held[1], NULL, PIPE_BYTES, SPLICE_F_NONBLOCK);
        bool is_pipe_full = size < 0 && errno == EAGAIN;
        if (size > 0) deliveries[received++ % DELIVERIES_MAX] = (struct delivery){monotonic_ns() + one_way_ns, size};
        is_open = size > 0 || is_pipe_full;
        is_full = (is_pipe_full && next) || received - delivered == DELIVERIES_MAX;
    }

    // This also ends the other direction. No node uses a connection that is half closed.
    shutdown(link->sink, SHUT_RDWR);
    close(held[0]);
    close(held[1]);
    return NULL;
}

static void *relay(void *accepted) {
    int caller = (intptr_t)accepted;
    int callee = socket(AF_INET, SOCK_STREAM, 0);
    struct sockaddr_in address;
    getsockname(caller, (struct sockaddr *)&address, &(socklen_t){sizeof address});
    address.sin_addr.s_addr = inet_addr("127.0.0.1");

    if (connect(callee, (struct sockaddr *)&address, sizeof address) == 0) {
        setsockopt(caller, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
        setsockopt(callee, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));

        pthread_t responses;
        struct link back = {callee, caller};
        if (pthread_create(&responses, NULL, carry, &back) != 0) errx(1, "cannot start a thread");
        carry(&(struct link){caller, callee});
        pthread_join(responses, NULL);
    }

    close(caller);
    close(callee);
    return NULL;
}

static void spawn(void *(*work)(void *), int descriptor) {
    pthread_t thread;
    if (pthread_create(&thread, NULL, work, (void *)(intptr_t)descriptor) != 0) errx(1, "cannot start a thread");
    pthread_detach(thread);
}

static void *accept_all(void *listener) {
    for (int caller; (caller = accept((intptr_t)listener, NULL, NULL)) >= 0;) spawn(relay, caller);
    err(1, "cannot accept a connection");
}

int main(int count, char **arguments) {
    if (count < 3) errx(2, "usage: zones ONE_WAY_MICROSECONDS PORT...");
    one_way_ns = atoll(arguments[1]) * 1000;
    signal(SIGPIPE, SIG_IGN);
    // By default Linux lets each sleep last 50 microseconds longer.
    prctl(PR_SET_TIMERSLACK, 1);

    for (char **port = arguments + 2; *port; port++) {
        struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(atoi(*port)), .sin_addr = {inet_addr("127.0.0.2")}};
        int listener = socket(AF_INET, SOCK_STREAM, 0);
        setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
        if (bind(listener, (struct sockaddr *)&address, sizeof address) != 0 || listen(listener, SOMAXCONN) != 0)
            err(1, "cannot listen on port %s", *port);
        spawn(accept_all, listener);
    }

    puts("listening");
    fflush(stdout);
    while (getchar() != EOF) continue;
}
