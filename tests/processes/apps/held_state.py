"""Guests that build some state, sleep at their `yield` while a snapshot is made, and then print what they find.

They change that state while they look at it. So a second branch differs if the first has shared anything with the snapshot.
"""

import ctypes
import fcntl
import mmap
import os
import select
import signal
import socket
import struct
import sys
import threading
import time
from select import EPOLLIN
from signal import SIGCHLD, SIGUSR1, SIGUSR2
from socket import AF_UNIX

from held_files import COPIED, MOMENT, PAGE, copied, create, in_child, listener, signalfd, tree, waiting
from kernel_probes import outcome
from system_probes import LIBC, c, child, status

REFUSED = {}
PAUSE_S = 2


def refused(words):
    """Mark a guest whose snapshot must be refused, with these words in the reason."""
    return lambda function: REFUSED.setdefault(function.__name__, (function, words))[0]


# --- memory ----------------------------------------------------------------------------------------------------------


def map_and_close(name, lock):
    """Lock and map a file, and return the address. Python's `mmap` would keep a descriptor."""
    file = os.open(name, os.O_RDWR | os.O_CREAT)
    os.ftruncate(file, PAGE)
    lock(file)
    LIBC.mmap.restype = ctypes.c_void_p
    address = LIBC.mmap(None, PAGE, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED, file, 0)
    os.close(file)
    return ctypes.c_void_p(address)


@copied
def locks_that_only_a_mapping_holds():
    def record(kind, start, length):
        return struct.pack("hhqqi4x", kind, 0, start, length, 0)

    def lock_ranges(file):
        fcntl.fcntl(file, fcntl.F_OFD_SETLK, record(fcntl.F_RDLCK, 50, 0))
        fcntl.fcntl(file, fcntl.F_OFD_SETLK, record(fcntl.F_WRLCK, 3, 4))

    def conflicts(name):
        with open(name, "r+b") as file:
            whole = [outcome(fcntl.flock, file, kind | fcntl.LOCK_NB) for kind in (fcntl.LOCK_SH, fcntl.LOCK_EX)]
            return whole, [fcntl.fcntl(file, fcntl.F_OFD_GETLK, record(fcntl.F_WRLCK, start, 0)) for start in (0, 9)]

    locks = {
        "/tmp/as_in_a_jvm": lambda file: fcntl.flock(file, fcntl.LOCK_EX),
        "shared_lock": lambda file: fcntl.flock(file, fcntl.LOCK_SH),
        "ranges": lock_ranges,
        "no_lock": lambda _: None,
    }
    addresses = {name: map_and_close(name, lock) for name, lock in locks.items()}
    yield
    for name, address in addresses.items():
        yield conflicts(name), c("munmap", address, PAGE), conflicts(name)


@copied
def shared_memory():
    size, kept = (
        40 * PAGE,
        [create(name) for name in ("open", "/dev/shm/closed", "/dev/shm/deleted")] + [c("memfd_create", b"m", 0)],
    )
    LIBC.mmap.restype = ctypes.c_void_p
    addresses = [LIBC.mmap(None, size, 3, mmap.MAP_SHARED | mmap.MAP_ANONYMOUS, -1, 0)]
    addresses += [os.ftruncate(number, size) or LIBC.mmap(None, size, 3, mmap.MAP_SHARED, number, 0) for number in kept]
    os.close(kept[1]), os.close(kept[2]), os.unlink("/dev/shm/deleted")
    words = [
        ctypes.c_long.from_address(address + offset) for address in addresses for offset in (0, 20 * PAGE, size - 8)
    ]
    for word in words[::2]:
        word.value = 7
    c("mprotect", ctypes.c_void_p(addresses[0] + PAGE), PAGE, mmap.PROT_READ)
    add = in_child(lambda: [setattr(word, "value", word.value + 1) for word in words])
    yield
    yield (
        add(),
        [word.value for word in words],
        os.pread(kept[0], 1, 0),
        os.pread(kept[3], 1, 0),
        open("/dev/shm/closed").read(1),
    )


@copied
def system_v():
    segments = attached, removed, detached = [c("shmget", key, 5000, 0o1600) for key in (1, 2, 3)]
    words = [ctypes.c_long.from_address(LIBC.shmat(segment, None, 0) + 4992) for segment in segments]
    for word in words:
        word.value = 7
    c("shmctl", removed, 0, None), c("shmdt", ctypes.c_void_p(ctypes.addressof(words.pop()) - 4992))
    add, semaphores = (
        in_child(lambda: [setattr(word, "value", word.value + 1) for word in words]),
        c("semget", 0, 1, 0o1600),
    )
    take = waiting(c, "semop", semaphores, struct.pack("Hhh", 0, -1, 0), 1)

    def attachments(segment):
        c("shmctl", segment, 2, buffer := ctypes.create_string_buffer(112))
        return struct.unpack_from("Q", buffer, 88)

    yield
    yield (
        attachments(attached),
        attachments(detached),
        add(),
        [word.value for word in words],
        os.wait()[1],
        attachments(attached),
    )
    word = ctypes.c_long.from_address(LIBC.shmat(c("shmget", 3, 0, 0), None, 0) + 4992)
    word.value += 1
    yield word.value, c("semop", semaphores, struct.pack("Hhh", 0, 1, 0), 1), take()


@copied
def waits_on_shared_memory():
    LIBC.sem_open.restype = ctypes.c_void_p
    semaphores = [ctypes.c_void_p(LIBC.sem_open(name, os.O_CREAT, 0o600, 0)) for name in (b"/named", b"/unlinked")]
    c("sem_unlink", b"/unlinked")
    semaphores.append(ctypes.byref(ctypes.c_char.from_buffer(mmap.mmap(-1, PAGE), 64)))
    c("sem_init", semaphores[-1], 1, 0)
    children = [child(c, "sem_wait", semaphore) for semaphore in semaphores]
    yield
    yield [(c("sem_post", semaphore), status(pid)) for semaphore, pid in zip(semaphores, children)]
    yield c("sem_post", semaphores[0]), open("/dev/shm/sem.named", "rb").read(4)


@copied
def memory_that_fork_leaves_out():
    left_out, wiped = (mmap.mmap(-1, PAGE, mmap.MAP_PRIVATE) for _ in range(2))
    left_out[0], wiped[0] = 1, 2
    left_out.madvise(mmap.MADV_DONTFORK), wiped.madvise(18)  # MADV_WIPEONFORK
    address = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(left_out)))
    yield
    yield (
        left_out[0],
        wiped[0],
        in_child(lambda: (wiped[0], c("mincore", address, PAGE, ctypes.create_string_buffer(1))))(),
    )


# --- processes -------------------------------------------------------------------------------------------------------


@copied
def children():
    signal.pthread_sigmask(signal.SIG_BLOCK, [SIGCHLD])
    zombies = [child(lambda: 3), child(lambda: os.kill(os.getpid(), signal.SIGKILL))]
    later, awaited = child(lambda: time.sleep(PAUSE_S + 0.1) or 4), child(lambda: time.sleep(PAUSE_S + 0.2) or 5)
    wait = waiting(os.waitid, os.P_PID, awaited, os.WEXITED)
    yield
    yield signal.sigwaitinfo([SIGCHLD]), os.kill(zombies[0], 0), os.getpgid(zombies[0])
    yield os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT), os.wait(), os.wait(), os.waitpid(later, os.WNOHANG)
    yield signal.sigwaitinfo([SIGCHLD]), os.waitid(os.P_PGID, os.getpgrp(), os.WEXITED), wait(), outcome(os.wait)


@copied
def pending_signals():
    numbers, signals = [SIGUSR1, signal.SIGRTMIN], signalfd(SIGUSR2)
    signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
    status(child(lambda: [os.kill(os.getppid(), number) for number in (SIGUSR1, SIGUSR2)]))
    [c("sigqueue", os.getpid(), signal.SIGRTMIN, value) for value in (7, 8)], signal.raise_signal(SIGUSR1)
    epoll = select.epoll()
    epoll.register(signals, EPOLLIN)
    yield
    yield epoll.poll(0), os.read(signals, 128), signal.sigtimedwait([SIGUSR1], 0), signal.sigtimedwait([SIGUSR1], 0)
    yield os.read(signalfd(signal.SIGRTMIN), 999)


@copied
def thread_names():
    go = threading.Event()

    def name(text):
        c("prctl", 15, text), go.wait(), c("prctl", 16, buffer := ctypes.create_string_buffer(16))
        return buffer.value, threading.get_native_id(), os.umask(0)

    os.umask(0o027)
    worker = waiting(name, b"worker")
    c("prctl", 15, b"main")
    yield
    yield go.set(), worker(), open("/proc/self/comm").read(), os.listdir("/proc/self/task")


@copied
def sessions_and_orphans():
    reading, writing = os.pipe()

    def report():
        time.sleep(PAUSE_S + 0.1)
        os.write(writing, repr((os.getppid(), os.getpgrp(), os.getsid(0), outcome(os.setsid))).encode())

    ended_leader = child(lambda: os.setsid() or child(report) and 0)
    leader = child(lambda: os.setpgid(0, 0) or time.sleep(99))
    status(ended_leader), time.sleep(MOMENT)
    member = child(lambda: os.setpgid(0, leader) or time.sleep(99))
    yield
    yield os.getsid(0), os.getpgid(member), outcome(os.setpgid, 0, ended_leader), os.read(reading, 99)
    yield (
        os.killpg(leader, signal.SIGTERM),
        status(leader),
        status(member),
        time.sleep(MOMENT),
        outcome(os.killpg, ended_leader, 0),
    )


IN_CREATE, IN_DELETE, IN_ONESHOT = 0x100, 0x200, -(1 << 31)


@copied
def watched_names():
    watcher = c("inotify_init1", 0)
    for name, mask in {b"a": IN_CREATE, b"b": IN_CREATE | IN_ONESHOT, b"c": IN_DELETE, b"d": IN_CREATE}.items():
        os.mkdir(name), c("inotify_add_watch", watcher, name, mask)
    c("inotify_rm_watch", watcher, 1), os.rmdir("d"), os.rename("c", "moved"), os.read(watcher, 999)
    read = waiting(os.read, watcher, 999)
    yield
    yield os.mkdir("a/1"), os.mkdir("b/1"), read(), c("inotify_add_watch", watcher, b"a", IN_CREATE)
    yield os.mkdir("b/2"), os.mkdir("moved/1"), os.rmdir("moved/1"), os.rmdir("moved"), os.read(watcher, 999)


# --- what is refused -------------------------------------------------------------------------------------------------


@refused("watches files with inotify")
def inotify():
    watcher = c("inotify_init1", os.O_NONBLOCK)
    c("inotify_add_watch", watcher, b".", 0xFFF)
    yield
    yield outcome(os.read, watcher, 999)


@refused("unread inotify events")
def an_unread_event():
    watcher = c("inotify_init1", 0)
    c("inotify_add_watch", watcher, b".", IN_CREATE), os.mkdir("new")
    yield
    yield os.read(watcher, 999)


@refused("/maps open")
def a_file_of_the_kernel():
    file = open("/proc/self/maps")
    yield


@refused("not yet accepted")
def a_backlog():
    server, client = listener("s"), socket.socket(AF_UNIX)
    client.connect("s")
    yield
    yield server.accept()[1]


@refused("not yet received a descriptor")
def a_descriptor_in_flight():
    pair = socket.socketpair()
    socket.send_fds(pair[0], [b"."], [1])
    yield
    yield socket.recv_fds(pair[1], 1, 1)


@refused("unread message")
def an_empty_datagram():
    pair = socket.socketpair(type=socket.SOCK_DGRAM)
    pair[0].send(b"")
    yield
    yield pair[1].recv(9)


@refused("several writes")
def several_writes():
    pair = socket.socketpair()
    pair[0].send(b"one"), pair[0].send(b"two")
    yield
    yield pair[1].recv(9)


@refused("moved, linked or deleted")
def a_moved_listener():
    server = listener("s")
    os.rename("s", "t")
    yield


@refused("closed descriptor")
def a_closed_item():
    (reading, writing), epoll = os.pipe(), select.epoll()
    epoll.register(writing), os.dup(writing), os.close(writing)
    yield
    yield epoll.poll(0)


@refused("one epoll set with another")
def nested_sets():
    inner, outer = select.epoll(), select.epoll()
    outer.register(inner)
    yield


@refused("privately")
def a_private_mapping():
    memory = mmap.mmap(file := create("f", b"old"), 0, mmap.MAP_PRIVATE)
    yield
    yield os.pwrite(file, b"new", 0), memory[:]


@refused("holds a lock on it")
def a_lock_of_one_of_two_mappings():
    map_and_close("f", lambda file: fcntl.flock(file, fcntl.LOCK_EX))
    map_and_close("f", lambda _: None)
    yield


@refused("working directory")
def a_deleted_directory():
    os.mkdir("d"), os.chdir("d"), os.rmdir("../d")
    yield


# --- faults of the disk ----------------------------------------------------------------------------------------------


def unsynced_changes():
    """Leave changes of each kind unsynced, and make more after the pause. A restart shows what is left."""
    print(tree(), flush=True)
    if os.listdir():
        return time.sleep(99)
    files = {
        name: create(name, name.encode() * 2000) for name in ("overwritten", "log", "removed", "renamed", "mapped")
    }
    os.sync()
    memory = mmap.mmap(files["mapped"], 0)
    memory[0] = 0
    os.pwrite(files["overwritten"], b"new" * 2000, 0), os.write(files["log"], b"more"), os.rename("renamed", "moved")
    os.unlink("removed")
    time.sleep(PAUSE_S)
    for step in (os.write, lambda number, _: os.fsync(number), os.write):
        print([outcome(step, files[name], b"later") for name in ("log", "removed")], outcome(os.mkdir, "d"), flush=True)
    time.sleep(99)


def hold(name):
    os.mkdir(name), os.chdir(name)
    steps = (COPIED.get(name) or REFUSED[name][0])()
    next(steps)
    time.sleep(PAUSE_S)
    for result in steps:
        print(name, result, flush=True)
    print(name, "has ended", flush=True)


if __name__ == "__main__":
    if sys.argv[1:] == ["unsynced_changes"]:
        unsynced_changes()
    else:
        sys.exit(any([status(pid) for pid in [child(hold, name) for name in sys.argv[1:]]]))
