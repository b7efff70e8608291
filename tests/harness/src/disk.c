// Usage: disk FILE PROGRAM [ARGUMENTS]
//
// Runs a program whose every `fsync` and `fdatasync` takes as many milliseconds as FILE says.
//
// A seccomp filter passes these calls to a supervising process; see seccomp_unotify(2). A preloaded library would miss
// etcd, because Go does not call the C library, and strace cannot change its delay while it runs.

#define _GNU_SOURCE
#include <err.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <pthread.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

static const char *delay_file;
static int listener;

static long delay_ms(void) {
    long delay = 0;
    FILE *file = fopen(delay_file, "r");
    if (file) {
        if (fscanf(file, "%ld", &delay) != 1) delay = 0;
        fclose(file);
    }
    return delay;
}

static long now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

// Reports success after the delay. It keeps reading the file, so that a test can end a flush that is under way.
static void *finish_flush(void *argument) {
    struct seccomp_notif *flush = argument;
    for (long begin = now_ms(); now_ms() - begin < delay_ms();) usleep(5000);
    struct seccomp_notif_resp reply = {.id = flush->id};
    ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &reply); // fails if the caller has been killed
    free(flush);
    return NULL;
}

// Gives each flush a thread, until the program ends.
static void supervise(int program) {
    struct pollfd events[] = {{program, POLLIN, 0}, {listener, POLLIN, 0}};
    while (poll(events, 2, -1) > 0 && !events[0].revents) {
        struct seccomp_notif *flush = calloc(1, sizeof *flush);
        pthread_t thread;
        if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, flush)) free(flush); // a signal has interrupted the caller
        else if (pthread_create(&thread, NULL, finish_flush, flush)) errx(1, "cannot start a thread");
        else pthread_detach(thread);
    }
}

int main(int count, char **arguments) {
    if (count < 3) errx(64, "usage: disk FILE PROGRAM [ARGUMENTS]");
    delay_file = arguments[1];
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); // otherwise, only root may install a filter
    // Without the second flag, each signal that the program handles would start its flush anew.
    int flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &filter);
    int program = syscall(SYS_pidfd_open, getpid(), 0);
    if (listener < 0 || program < 0) err(1, "cannot intercept flushes, which needs Linux 5.19");

    // The program keeps this process id, so that the test's signals reach it. The supervisor is a grandchild, because
    // Redis and PostgreSQL take every child for one of their own.
    if (fork() == 0) {
        if (fork() == 0) supervise(program);
        return 0;
    }
    wait(NULL);
    execvp(arguments[2], arguments + 2);
    err(127, "cannot run %s", arguments[2]);
}
