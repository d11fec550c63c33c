"""Has each kind of state of processes and threads while it sleeps for two seconds, and then prints what is left of it."""

import ctypes
import mmap
import os
import signal
import struct
import time
from signal import SIGCHLD, SIGHUP, SIGRTMIN, SIGTERM, SIGUSR1, SIGUSR2

from kernel_probes import in_thread
from system_probes import LIBC, block, c, child, signal_set, until_zombie

PR_SET_NAME, PR_GET_NAME, PR_SET_TIMERSLACK, PR_GET_TIMERSLACK, MADV_WIPEONFORK, FE_UPWARD = 15, 16, 29, 30, 18, 0x800
MEMBARRIER, BARRIER, REGISTER_FOR_BARRIERS = 324, 8, 16
MATH = ctypes.CDLL("libm.so.6")


def say(*values):
    os.write(1, f"{values}\n".encode())


def thread_with_settings():
    stack, answer = ctypes.create_string_buffer(65536), ctypes.create_string_buffer(24)
    LIBC.sigaltstack(struct.pack("PiN", ctypes.addressof(stack), 0, len(stack)), None)
    LIBC.prctl(PR_SET_NAME, b"worker"), LIBC.prctl(PR_SET_TIMERSLACK, 12345), MATH.fesetround(FE_UPWARD)
    block(SIGHUP), signal.raise_signal(SIGHUP)
    time.sleep(2)
    LIBC.sigaltstack(None, answer), LIBC.prctl(PR_GET_NAME, stack)
    say("thread", struct.unpack("PiN", answer)[2], stack.value, LIBC.prctl(PR_GET_TIMERSLACK), MATH.fegetround())
    say("its signal", signal.sigtimedwait([SIGHUP], 0))


def wait_with_a_mask():
    signal.signal(SIGUSR2, lambda *_: say("handler"))
    block(SIGUSR2)
    say("ppoll", c("ppoll", None, 0, None, signal_set(SIGHUP)), signal.pthread_sigmask(signal.SIG_BLOCK, ()))


def parent_that_waits():
    os.setsid()
    say("blocking wait", os.waitpid(child(lambda: time.sleep(1.5) or 3), 0), os.getsid(0) == os.getpid())


def orphan():
    time.sleep(1.7)
    say("orphan", os.getppid(), os.getpgrp())


def main():
    block(SIGCHLD, SIGUSR1, SIGRTMIN)
    wiped, excluded = (mmap.mmap(-1, 4096, mmap.MAP_PRIVATE) for _ in range(2))
    wiped[0], excluded[0] = 1, 2
    c("syscall", MEMBARRIER, REGISTER_FOR_BARRIERS, 0, 0)
    wiped.madvise(MADV_WIPEONFORK), excluded.madvise(mmap.MADV_DONTFORK)
    until_zombie(child(lambda: os.kill(os.getppid(), SIGUSR1) or 7))
    for value in (11, 12):
        LIBC.sigqueue(os.getpid(), SIGRTMIN, value)
    masked, member = child(wait_with_a_mask), child(signal.pause)
    os.setpgid(member, 0), child(parent_that_waits), child(lambda: child(orphan) and 0)
    thread = in_thread(thread_with_settings)
    time.sleep(2)
    thread.join()
    while info := signal.sigtimedwait([SIGCHLD, SIGUSR1, SIGRTMIN], 0):
        say(info)
    os.kill(masked, SIGUSR2), os.killpg(member, SIGTERM)
    say("memory", wiped[0], excluded[0], os.waitpid(child(lambda: wiped[0]), 0)[1])
    say("barrier", c("syscall", MEMBARRIER, BARRIER, 0, 0))
    for _ in range(5):
        say(os.waitid(os.P_ALL, 0, os.WEXITED))
    say("end", c("wait", None))


if __name__ == "__main__":
    main()
