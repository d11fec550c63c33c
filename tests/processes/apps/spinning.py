"""Loops without a system call, beside another thread."""

import sys
import threading
import time

from simharness.processes.guest import stall_points


def beside(first, second):
    """Run the first function in the main thread, or with the argument `thread` in the other one. Print the milliseconds."""
    own, other = (second, first) if sys.argv[1:] == ["thread"] else (first, second)
    thread, began = threading.Thread(target=other), time.monotonic()
    thread.start()
    own()
    thread.join()
    print(round((time.monotonic() - began) * 1000))


def waits():
    stall_points.preempt_loops()
    flag, event = False, threading.Event()

    def on_flag():
        while not flag:
            pass

    def on_event():
        while not event.is_set():
            pass

    def in_one_line():
        while not flag: pass  # fmt: skip

    def counting():
        turns = 0
        while True:
            turns += 1
            if flag:
                break

    def release():
        nonlocal flag
        time.sleep(0.002)
        flag = True
        event.set()

    for spin in (on_flag, on_event, in_one_line, counting):
        flag = False
        event.clear()
        beside(spin, release)


def computes():
    stall_points.preempt_loops()
    done = threading.Event()

    def count():
        turns = 0
        while turns < 100_000:
            turns += 1
        done.set()

    beside(count, done.wait)


def never_ends():
    stall_points.preempt_loops()
    stall_points._MAX_SPIN_SLEEPS = 3
    threading.Timer(1, print).start()
    while True:
        pass
