"""Programs with a deadlock, and programs that wait for ever without one."""

import asyncio
import contextlib
import queue
import signal
import socket
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor


def start(function, *args):
    thread = threading.Thread(target=function, args=args)
    thread.start()
    return thread


def serve():
    """Keep a thread in `accept`, so that the network can always wake the process."""
    start(socket.create_server(("", 7000)).accept)


def take(first, second):
    with first:
        time.sleep(1)
        with second:
            pass


async def take_async(first, second):
    async with first:
        await asyncio.sleep(1)
        async with second:
            pass


# --- deadlocks -------------------------------------------------------------------------------------------------------


def opposite_order(kind=threading.Lock):
    serve()
    accounts, journal = kind(), kind()
    start(take, accounts, journal)
    take(journal, accounts)


def reentrant_locks():
    opposite_order(threading.RLock)


def semaphores():
    opposite_order(threading.Semaphore)


def conditions():
    opposite_order(threading.Condition)


def same_lock_twice():
    serve()
    lock = threading.Lock()
    take(lock, lock)


def join_with_lock():
    serve()
    lock = threading.Lock()
    with lock:
        start(take, lock, threading.Lock()).join()


def holder_has_ended():
    serve()
    lock = threading.Lock()
    start(lock.acquire).join()
    lock.acquire()


def starved_pool():
    serve()
    pool = ThreadPoolExecutor(1)
    pool.submit(lambda: pool.submit(int).result()).result()


def full_queues():
    one, two = queue.Queue(1), queue.Queue(1)
    start(lambda: [one.put(item) for item in "ab"] and two.get())
    return [two.put(item) for item in "ab"] and one.get()


def event_with_lock():
    lock, done = threading.Lock(), threading.Event()
    with lock:
        start(lambda: lock.acquire() and done.set())
        done.wait()


def daemons_at_exit():
    one, two = threading.Lock(), threading.Lock()
    for locks in ((one, two), (two, one)):
        threading.Thread(target=take, args=locks, daemon=True).start()
    time.sleep(2)


def main_thread_pauses():
    daemons_at_exit()
    signal.pause()


def main_thread_computes():
    daemons_at_exit()
    time.sleep(7.99)
    while True:
        time.time()


def other_thread_computes():
    start(main_thread_computes).join()


def stops_gracefully():
    signal.signal(
        signal.SIGTERM, lambda number, _: (signal.signal(number, signal.SIG_DFL), signal.raise_signal(number))
    )
    main_thread_pauses()


def result_from_idle_pool():
    pool = ThreadPoolExecutor()
    pool.submit(int).result()
    Future().result()


async def tasks(kind=asyncio.Lock):
    await asyncio.start_server(print, "0.0.0.0", 7000)
    one, two = kind(), kind()
    await asyncio.gather(take_async(one, two), take_async(two, one), asyncio.sleep(99))


async def task_semaphores():
    await tasks(asyncio.Semaphore)


async def child_needs_lock():
    await asyncio.start_server(print, "0.0.0.0", 7000)
    lock = asyncio.Lock()
    async with lock, asyncio.TaskGroup() as group:
        group.create_task(take_async(lock, asyncio.Lock()))


async def unfinished_queue():
    jobs = asyncio.Queue()
    jobs.put_nowait(1)
    await jobs.join()


# --- no deadlocks ----------------------------------------------------------------------------------------------------


def idle():
    ThreadPoolExecutor().submit(int).result()
    start(queue.Queue().get)
    start(queue.SimpleQueue().get)
    start(start(threading.Event().wait).join)


async def idle_tasks():
    await asyncio.to_thread(int)
    await asyncio.wait([asyncio.create_task(asyncio.Queue().get()), asyncio.Future()])


def joins_main_thread():
    start(threading.main_thread().join)
    threading.Event().wait()


def woken_by_alarm():
    done = Future()
    signal.signal(signal.SIGALRM, lambda *_: done.set_result(None))
    signal.alarm(99)
    done.result()


def named_by_address():
    threading.Thread(target=time.sleep, args=[99], name=f"worker-{id(object())}").start()


def slow_holder():
    lock = threading.Lock()
    with lock:
        start(lock.acquire)
        socket.create_server(("", 7000)).accept()


def lock_as_signal():
    done = threading.Lock()
    done.acquire()
    threading.Timer(99, done.release).start()
    done.acquire()


def lock_with_timeout():
    one, two = threading.Lock(), threading.Lock()
    with two:
        start(take, one, two)
        time.sleep(2)
        one.acquire(timeout=99)


def free_semaphore_holder():
    slots = threading.Semaphore(2)
    start(lambda: slots.acquire() and time.sleep(99))
    take(slots, slots)


async def tasks_with_wait_for():
    one, two = asyncio.Lock(), asyncio.Lock()
    await asyncio.gather(asyncio.wait_for(take_async(one, two), 99), take_async(two, one))


async def tasks_with_timeout():
    one, two = asyncio.Lock(), asyncio.Lock()
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(99):
            await asyncio.gather(take_async(one, two), take_async(two, one))


async def acquired_by_wait_for():
    lock = asyncio.Lock()
    await asyncio.wait_for(lock.acquire(), 1)
    _next = asyncio.create_task(lock.acquire())
    await asyncio.sleep(99)
