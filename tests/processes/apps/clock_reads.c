/* Reads clocks through the vDSO, or with system calls. The first argument names a test, and the second is "vdso" or "call". */
#define _GNU_SOURCE
#include <execinfo.h>
#include <pthread.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

static int makes_calls;

static int64_t read_clock(clockid_t clock) {
    struct timespec now;
    if (makes_calls ? syscall(SYS_clock_gettime, clock, &now) : clock_gettime(clock, &now)) return -1;
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

static void print_all_clocks(void) {
    for (clockid_t clock = 0; clock < 40; clock++) printf("%ld ", read_clock(clock));
    struct timeval day;
    struct timezone zone = {1, 1};
    makes_calls ? syscall(SYS_gettimeofday, &day, NULL) : gettimeofday(&day, NULL);
    printf("%ld.%06ld ", day.tv_sec, day.tv_usec);
    makes_calls ? syscall(SYS_gettimeofday, &day, &zone) : gettimeofday(&day, &zone);
    printf("%ld.%06ld %d ", day.tv_sec, day.tv_usec, zone.tz_minuteswest);
#ifdef SYS_time
    time_t stored = 0;
    printf("%ld ", makes_calls ? syscall(SYS_time, NULL) : time(NULL));
    printf("%ld ", makes_calls ? syscall(SYS_time, &stored) : time(&stored));
    printf("%ld", stored);
#endif
    printf("\n");
    fflush(stdout);
}

/* Depends on each value that was read, and on the order of the threads and the signal handler. */
static volatile uint64_t checksum;

static void note_time(int signal) { checksum = checksum * 31 + read_clock(CLOCK_MONOTONIC); }

static void *wait_busily(void *duration_ms) {
    int64_t end = read_clock(CLOCK_MONOTONIC) + (intptr_t)duration_ms * 1000000;
    long reads = 0;
    for (int64_t now = 0; now < end; reads++) {
        now = read_clock(CLOCK_MONOTONIC);
        checksum = checksum * 31 + now;
    }
    return (void *)reads;
}

static void wait_together(void) {
    signal(SIGALRM, note_time);
    setitimer(ITIMER_REAL, &(struct itimerval){{0, 7000}, {0, 7000}}, NULL);
    pid_t child = fork();
    pthread_t thread;
    pthread_create(&thread, NULL, wait_busily, (void *)20);
    void *reads = wait_busily((void *)100), *other_reads;
    pthread_join(thread, &other_reads);
    printf("%ld %ld %lu\n", (long)reads, (long)other_reads, checksum);
    fflush(stdout);
    if (child) waitpid(child, NULL, 0);
}

static volatile int is_set;
static void *outermost_frame;

static void *find_outermost_frame(void) {
    void *frames[32];
    return frames[backtrace(frames, 32) - 1];
}

static void unwind(int signal) {
    puts(find_outermost_frame() == outermost_frame ? "unwound" : "stuck");
    is_set = 1;
}

/* The signal arrives when the thread is preempted, which happens inside a clock read. */
static void unwind_from_a_read(void) {
    outermost_frame = find_outermost_frame();
    signal(SIGALRM, unwind);
    setitimer(ITIMER_REAL, &(struct itimerval){{0, 0}, {0, 5000}}, NULL);
    while (!is_set) read_clock(CLOCK_MONOTONIC);
}

static void *set_flag_often(void *unused) {
    for (;; usleep(1000)) is_set = 1;
}

/* The tracer single-steps a thread out of its spin, and may stop inside the last granted read. */
static void read_after_spins(void) {
    pthread_t thread;
    pthread_create(&thread, NULL, set_flag_often, NULL);
    int steps_back = 0;
    for (int round = 0; round < 60; round++) {
        usleep(5000);
        for (int read = 0; read < 498; read++) read_clock(CLOCK_MONOTONIC);
        is_set = 0;
        while (!is_set) __asm__ volatile(".rept 36\nnop\n.endr");
        int64_t first = read_clock(CLOCK_MONOTONIC);
        steps_back += read_clock(CLOCK_MONOTONIC) < first;
    }
    printf("%d\n", steps_back);
}

/* Prints the time that the damaged page gives, and how far the true clock has moved meanwhile. */
static void overwrite_page(int64_t *page, int64_t value) {
    struct timespec before, fake, after;
    syscall(SYS_clock_gettime, CLOCK_MONOTONIC, &before);
    page[0] = 1;
    page[1] = 0;
    page[2] = 42;
    clock_gettime(CLOCK_MONOTONIC, &fake);
    for (int word = 0; word < 512; word++) page[word] = value;
    syscall(SYS_clock_gettime, CLOCK_MONOTONIC, &after);
    printf("%ld %ld\n", fake.tv_nsec, (after.tv_sec - before.tv_sec) * 1000000000 + after.tv_nsec - before.tv_nsec);
    fflush(stdout);
}

int main(int count, char **words) {
    makes_calls = words[2][0] == 'c';
    if (!strcmp(words[1], "all")) {
        for (int round = 0; round < 3; round++, sleep(1)) print_all_clocks();
    } else if (!strcmp(words[1], "busy")) {
        wait_together();
    } else if (!strcmp(words[1], "unwind")) {
        unwind_from_a_read();
    } else if (!strcmp(words[1], "spin")) {
        read_after_spins();
    } else {
        int64_t *page = (int64_t *)atol(getenv("CLOCK_PAGE"));
        int64_t values[] = {0, 1, -1, INT64_MAX, INT64_MIN};
        for (int index = 0; index < 5; index++) overwrite_page(page, values[index]);
        munmap(page, 4096);
        sleep(1);
        puts("done");
    }
    return 0;
}
