/* Loops without system calls. The argument names one. See test_spins.py. */
#define _GNU_SOURCE
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

#ifdef __x86_64__
#define PAUSE() __asm__ volatile("pause")
#else
#define PAUSE() __asm__ volatile("yield")
#endif

static struct shared { volatile int flag, lock; long once, twice; } *shared;
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static useconds_t delay = 30000;

static void set_flag(int number) { shared->flag = 1; }
static void *sets_flag(void *none) { usleep(delay); shared->flag = 1; return none; }
static volatile double rate;
static void *sets_rate(void *none) { usleep(delay); rate = 1; return none; }
static void *sleeps(void *none) { for (;;) sleep(1); }

static void lock(void) { while (__atomic_exchange_n(&shared->lock, 1, __ATOMIC_ACQUIRE)) PAUSE(); }
static void unlock(void) { __atomic_store_n(&shared->lock, 0, __ATOMIC_RELEASE); }
static void *sets_flag_in_lock(void *none) { usleep(delay); lock(); shared->flag = 1; unlock(); return none; }
static void *sets_flag_in_mutex(void *none) {
    usleep(delay);
    pthread_mutex_lock(&mutex);
    shared->flag = 1;
    pthread_mutex_unlock(&mutex);
    return none;
}

static void start(void *(*function)(void *)) { pthread_t thread; pthread_create(&thread, NULL, function, NULL); }
__attribute__((noipa)) static void wait_for_flag(void) { while (!shared->flag) {} }
__attribute__((noipa)) static void count_in_register(void) { for (volatile long count = 0; !shared->flag; count++) {} }

/* As in MongoDB: the loop takes a mutex, and counts that. */
static void poll_in_mutex(void) {
    for (int is_set = 0; !is_set;) {
        pthread_mutex_lock(&mutex);
        __atomic_fetch_add(&shared->once, 1, __ATOMIC_RELAXED);
        __atomic_fetch_add(&shared->twice, 2, __ATOMIC_RELAXED);
        is_set = shared->flag;
        pthread_mutex_unlock(&mutex);
    }
}

#ifdef __x86_64__
/* Each ends by itself, although its registers repeat. */
static void compute(void) {
    static long wide;
    static int narrow = -(1 << 26);
    long *once = &shared->once, *twice = &shared->twice;
    __asm__ volatile("1: lock incq %0; cmpq $1 << 26, %0; jne 1b" : "+m"(*once));
    __asm__ volatile("1: lock incq %0; testq $(1 << 26) - 1, %0; setnz %%al; cmp $0, %%al; jne 1b" : "+m"(*twice) :: "rax");
    wide = 1 << 26;
    __asm__ volatile("1: lock decq %0; jnz 1b" : "+m"(wide));
    __asm__ volatile("1: lock incl %0; jnz 1b" : "+m"(narrow));
}
#endif

int main(int count, char **words) {
#define IS(name) !strcmp(words[1], name)
    struct timespec begin, end;
    struct sigaction action;
    sigset_t mask;
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    /* A single step must change neither. */
    signal(SIGTRAP, set_flag);
    sigemptyset(&mask);
    sigaddset(&mask, SIGTRAP);
    sigprocmask(SIG_BLOCK, &mask, NULL);
    pthread_setname_np(pthread_self(), "waiter");
    if (count > 2) delay = 2000000;
    clock_gettime(CLOCK_MONOTONIC, &begin);

    if (IS("flag")) start(sets_flag), wait_for_flag();
    if (IS("process")) { if (!fork()) sets_flag(NULL), _exit(0); wait_for_flag(); }
    if (IS("signal")) signal(SIGALRM, set_flag), ualarm(delay, 0), wait_for_flag();
    if (IS("lock")) {
        start(sets_flag_in_lock);
        for (int is_set = 0; !is_set;) lock(), is_set = shared->flag, unlock();
    }
    if (IS("mutex")) start(sets_flag_in_mutex), poll_in_mutex();
    if (IS("sum")) { start(sets_rate); for (double sum = 0; sum < 1e6;) sum += rate; }
    if (IS("alone")) wait_for_flag();
    if (IS("forgotten")) start(sleeps), wait_for_flag();
    if (IS("register")) start(sets_flag), count_in_register();
#ifdef __x86_64__
    if (IS("finite")) start(sets_flag), compute();
    if (IS("division")) {
        start(sets_flag), shared->twice = 100;
        while (!shared->flag)
            __asm__ volatile("mov $5, %%eax; xor %%edx, %%edx; divq %0; lock incq %0" : "+m"(shared->twice) :: "rax", "rdx");
    }
#else
    if (IS("exclusive")) {
        start(sets_flag);
        while (!shared->flag) __asm__ volatile("1: ldxr w0, %0; stxr w1, w0, %0; cbnz w1, 1b" : "+Q"(shared->lock) :: "x0", "x1");
    }
#endif

    clock_gettime(CLOCK_MONOTONIC, &end);
    sigaction(SIGTRAP, NULL, &action);
    sigprocmask(SIG_BLOCK, NULL, &mask);
    if (action.sa_handler != set_flag || !sigismember(&mask, SIGTRAP)) return 1;
    printf("%ld %ld %ld\n", (end.tv_sec - begin.tv_sec) * 1000000 + (end.tv_nsec - begin.tv_nsec) / 1000, shared->once, shared->twice);
}
