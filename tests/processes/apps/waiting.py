"""Programs that wait: clocks, threads, locks, signals."""

import asyncio
import concurrent.futures
import dataclasses
import datetime
import enum
import importlib.util
import os
import platform
import queue
import random
import select
import signal
import socket
import sys
import threading
import time
import uuid


def elapsed():
    """Return the seconds since the start of the run, to the millisecond."""
    return round(time.time() % 100, 3)


def sleeps():
    for _ in range(3):
        time.sleep(1)
        print(time.time(), datetime.datetime.now(datetime.UTC).isoformat())


def identity():
    print(random.random(), random.Random().random(), uuid.uuid4(), uuid.uuid1(), os.urandom(4).hex())
    print(
        os.getpid(),
        os.uname().nodename,
        platform.node(),
        platform.release(),
        os.environ["PEER"],
        os.environ["PEERS"],
        sys.argv[1:],
        os.getcwd(),
    )


def threads():
    tasks, results = queue.Queue(), queue.SimpleQueue()

    def work():
        while (seconds := tasks.get()) is not None:
            time.sleep(seconds)
            results.put((threading.current_thread().name, seconds, elapsed()))

    workers = [threading.Thread(target=work, name=f"w{number}") for number in range(3)]
    for worker in workers:
        worker.start()
    for number in range(6):
        tasks.put(number * 0.5)
    for _ in range(6):
        print(*results.get())
    for _ in workers:
        tasks.put(None)
    for worker in workers:
        worker.join()
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        print(sum(pool.map(lambda number: (time.sleep(0.1), number)[1], range(10))), elapsed())
    print(threading.active_count(), threading.Event().wait(0.5), elapsed())


def race():
    """Two threads count without a lock; an update is lost if one of them is stopped between reading and writing."""
    counter, lock = [0], threading.Lock()

    def count():
        for _ in range(10):
            value = counter[0]
            with lock:
                pass
            counter[0] = value + 1

    both = [threading.Thread(target=count) for _ in range(2)]
    for thread in both:
        thread.start()
    for thread in both:
        thread.join()
    print(counter[0])


def alarms():
    signal.signal(signal.SIGALRM, lambda number, frame: print("alarm", number, elapsed()))
    signal.alarm(2)
    time.sleep(5)
    print("slept", elapsed())
    os.kill(os.getpid(), signal.SIGALRM)
    try:
        os.kill(1234567, signal.SIGKILL)
    except ProcessLookupError:
        print("no such process")


def polls():
    end, rounds = time.monotonic() + 0.01, 0
    while time.monotonic() < end:
        rounds += 1
    print(rounds)


def polls_a_ready_socket():
    """Two threads ask for a writable socket, which is always there, until the main thread has slept."""
    slept = []

    def poll():
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as ready:
            while not slept:
                select.select([], [ready], [], 0.1)
        print("stopped")

    for _ in range(2):
        threading.Thread(target=poll).start()
    time.sleep(0.1)
    slept.append(True)


def polls_an_event():
    """PySyncObj waits like this for a thread of its locks."""
    started = threading.Event()
    threading.Thread(target=started.set).start()
    while not started.is_set():
        pass
    print("started")


def optional_modules():
    print(importlib.util.find_spec("uvloop"), importlib.util.find_spec("json").name)
    try:
        import uvloop
    except ImportError as error:
        print(error)


def terminated():
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(3))
    try:
        time.sleep(100)
    finally:
        print("cleaned up", elapsed())


def forever():
    count, start = 0, time.monotonic()
    while True:
        time.sleep(1)
        count += 1
        print(count, round(time.monotonic() - start, 3), round(time.time(), 3))


def tells_uptime():
    print(time.monotonic())
    time.sleep(100)


def reads_clocks_between_packets():
    """The program is ahead of the engine when the next packet arrives."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.bind(("", 1))
        time.sleep(1)
        for _ in range(30):
            udp.sendto(b"x", ("a", 1))
        readings = []
        while os.environ["PEER"] == "a" and len(readings) < 60 * 300:
            udp.recv(1)
            readings += [time.time_ns() for _ in range(300)]
        print(readings == sorted(set(readings)))


def fails():
    threading.Thread(target=lambda: 1 / 0, name="dying").start()
    time.sleep(1)
    raise ValueError("no good")


class Thing:
    """Hashed by address in an ordinary process."""

    def __init__(self, name):
        self.name = name


class Word(Thing, str):
    __slots__ = ()

    def __new__(cls, name):
        return str.__new__(cls, name)


@dataclasses.dataclass(frozen=True)
class Pair:
    left: int


class Colour(enum.Enum):
    RED = 1


async def sets():
    """Print sets of objects in the order in which they are iterated."""
    junk = [bytearray(int.from_bytes(os.urandom(1)) * 50) for _ in range(100)]
    print(*[thing.name for thing in {Thing(number) for number in range(50)}])
    done, _ = await asyncio.wait([asyncio.create_task(asyncio.sleep(0.1, number)) for number in range(30)])
    print(*[task.result() for task in done])
    print({"a": 1}[Word("a")], Pair(1) in {Pair(1)}, Colour.RED in {Colour.RED}, len(junk))


def blocks_signals():
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    print(signal.sigwait([signal.SIGTERM]).name, elapsed())
    time.sleep(2)
    print([one.name for one in signal.sigpending()], elapsed())
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])
    print("not reached")


def threads_fail():
    import _thread

    threading.Thread(target=lambda: 1 / 0).start()
    threading.Thread(target=sys.exit).start()
    _thread.start_new_thread(int, ("x",))
    time.sleep(1)
    print("goes on")


def finalizers():
    """Each way in which a thread keeps an object until its end. The finalizer releases the GIL, and waits."""
    import _thread
    import contextvars
    import os

    order, local, variable = [], threading.local(), contextvars.ContextVar("connection")

    class Connection:
        def __del__(self):
            with open(os.devnull, "w") as file:
                file.write("bye")
            time.sleep(0.1)
            order.append("closed")

    for keep in (lambda: setattr(local, "connection", Connection()), lambda: variable.set(Connection())):
        thread = threading.Thread(target=keep)
        thread.start()
        thread.join()
        del thread  # from Python 3.14 on it keeps the context
        order.append("joined")
    _thread.start_new_thread(id, (Connection(),))
    time.sleep(1)
    print(*order)


def drains():
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    print("up")
    stopping.wait()
    time.sleep(3)
    print("drained")
