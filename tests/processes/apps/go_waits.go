// Prints how long a goroutine waits while another one holds Go's only processor, in each way that we know.
// Only the runtime's monitor thread can end such a wait.
package main

/*
#include <linux/futex.h>
#include <pthread.h>
#include <sys/epoll.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static void wait_for_condition(void) {
    pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
    pthread_cond_t condition = PTHREAD_COND_INITIALIZER;
    struct timespec end;
    clock_gettime(CLOCK_REALTIME, &end);
    end.tv_sec += 2;
    pthread_mutex_lock(&mutex);
    pthread_cond_timedwait(&condition, &mutex, &end);
}

// These two pass the same arguments as Go's scheduler.
static void wait_in_futex(void) {
    int word = 0;
    syscall(SYS_futex, &word, FUTEX_WAIT_PRIVATE, 0, &(struct timespec){2, 0}, 0, 0);
}

static void wait_in_epoll(void) {
    struct epoll_event events[128];
    epoll_pwait(epoll_create1(0), events, 128, 2000, 0);
}

static void sleep_like_the_monitor(void) {
    for (int round = 0; round < 2000; round++) syscall(SYS_nanosleep, &(struct timespec){0, 20000}, 0);
}
*/
import "C"

import (
	"fmt"
	"os"
	"os/exec"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"
)

var hasRun int32

func measure(name string, hold func()) {
	time.Sleep(333 * time.Millisecond) // the process is idle, so the monitor is being delayed
	atomic.StoreInt32(&hasRun, 0)
	waited := make(chan time.Duration, 1)
	began := time.Now()
	go func() {
		waited <- time.Since(began)
		atomic.StoreInt32(&hasRun, 1)
	}()
	hold()
	fmt.Printf("%s: %d\n", name, (<-waited).Microseconds())
}

func main() {
	os.Remove(os.Args[0]) // the tracer must still recognise the program
	var pipe [2]int
	syscall.Pipe(pipe[:])
	measure("blocking read", func() {
		time.AfterFunc(time.Millisecond, func() { syscall.Write(pipe[1], []byte{0}) })
		syscall.Read(pipe[0], make([]byte, 1))
	})
	measure("child process", func() { exec.Command("sleep", "2").Run() })
	measure("own epoll set", func() {
		var events [128]syscall.EpollEvent
		set, _ := syscall.EpollCreate1(0)
		syscall.Syscall6(syscall.SYS_EPOLL_PWAIT, uintptr(set), uintptr(unsafe.Pointer(&events)), 128, 2000, 0, 0)
	})
	measure("loop on the clock", func() {
		for began := time.Now(); time.Since(began) < 200*time.Millisecond; {
		}
	})
	measure("loop of calls", func() {
		for atomic.LoadInt32(&hasRun) == 0 {
			os.Stat(".")
		}
	})
	measure("spin", func() {
		for atomic.LoadInt32(&hasRun) == 0 {
		}
	})
	measure("C condition", func() { C.wait_for_condition() })
	measure("C futex", func() { C.wait_in_futex() })
	measure("C epoll", func() { C.wait_in_epoll() })
	measure("C sleeps", func() { C.sleep_like_the_monitor() })

	var latest time.Duration
	for duration := 100 * time.Microsecond; duration < 2*time.Second; duration = duration * 17 / 10 {
		began := time.Now()
		time.Sleep(duration)
		if late := time.Since(began) - duration; late > latest {
			latest = late
		}
	}
	fmt.Printf("timer: %d\n", latest.Microseconds())
}
