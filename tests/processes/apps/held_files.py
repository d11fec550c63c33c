"""The guests of `held_state` that hold files, pipes and sockets, and the helpers of all."""

import ctypes
import fcntl
import mmap
import os
import select
import signal
import socket
import struct
import tempfile
import threading
import time
from select import EPOLLET, EPOLLIN, EPOLLONESHOT, EPOLLOUT
from signal import SIGIO, SIGUSR1
from socket import AF_UNIX, SOL_SOCKET

from kernel_probes import outcome, connected, udp_port
from system_probes import c, child

# The Python of conda-forge lacks these names and `os.memfd_create`, because it is built for an old C library.
MFD_ALLOW_SEALING, F_ADD_SEALS, F_SEAL_GROW = 2, 1033, 4
COPIED = {}
MOMENT = 0.01
PAGE = mmap.PAGESIZE


def copied(function):
    COPIED[function.__name__] = function
    return function


def create(name, data=b"", flags=os.O_RDWR, mode=0o644):
    descriptor = os.open(name, flags | os.O_CREAT, mode)
    os.write(descriptor, data)
    return descriptor


def describe(*descriptors):
    return [
        (*os.fstat(number)[:4], os.fstat(number).st_size, os.fstat(number).st_mtime_ns, os.get_inheritable(number))
        + (fcntl.fcntl(number, fcntl.F_GETFL), outcome(os.lseek, number, 0, os.SEEK_CUR))
        + (os.readlink(f"/proc/self/fd/{number}"),)
        for number in descriptors
    ]


def ready(descriptor):
    poll = select.poll()
    poll.register(descriptor)
    return [events for _, events in poll.poll(0)]


def room(descriptor, size=1):
    """Fill a pipe or a socket, and return how much it has taken."""
    os.set_blocking(descriptor, False)
    total = 0
    while type(count := outcome(os.write, descriptor, bytes(size))) is int:
        total += count
    return total


def in_child(function):
    """Return a function that lets a child, which exists from now on, call `function`. It returns the result as text."""
    go, result = os.pipe(), os.pipe()
    child(lambda: os.read(go[0], 1) and os.write(result[1], repr(function()).encode()) and 0)
    return lambda: os.write(go[1], b".") and os.read(result[0], 9999).decode()


def waiting(function, *arguments):
    """Let a thread wait in a call. Return a function that returns its result."""
    results = []
    thread = threading.Thread(target=lambda: results.append(outcome(function, *arguments)))
    thread.start()
    time.sleep(MOMENT)
    return lambda: thread.join() or results


def listener(name, kind=socket.SOCK_STREAM, family=AF_UNIX):
    server = socket.socket(family, kind)
    server.bind(name)
    server.listen(1)
    return server


def connection(server):
    client = socket.socket(server.family, server.type)
    client.connect(server.getsockname())
    return client, server.accept()[0]


def signalfd(number):
    signal.pthread_sigmask(signal.SIG_BLOCK, [number])
    return c("signalfd", -1, struct.pack("Q120x", 1 << number - 1), os.O_NONBLOCK)


def tree(top="."):
    paths = [f"{directory}/{name}" for directory, *names in os.walk(top) for name in sum(names, [])]
    return [
        (path, *os.lstat(path)[:4], os.lstat(path).st_mtime_ns, outcome(os.readlink, path))
        + (os.path.isfile(path) and open(path, "rb").read().replace(bytes(PAGE), b"0"),)
        for path in paths
    ]


# --- files -----------------------------------------------------------------------------------------------------------


@copied
def positions_and_flags():
    first = create("f", b"0123456789")
    shared, own, appending = (
        os.dup(first),
        os.open("f", os.O_RDONLY | os.O_NOFOLLOW),
        os.open("f", os.O_WRONLY | os.O_APPEND),
    )
    installed, path, random = (
        os.open(__file__, os.O_RDONLY),
        os.open(".", os.O_PATH),
        os.open("/dev/urandom", os.O_RDONLY),
    )
    read_only, generated = create("r", mode=0o400), os.open("/proc/self/stat", os.O_RDONLY)
    os.lseek(first, 2, os.SEEK_SET), os.read(installed, 5), os.set_inheritable(own, True), os.read(generated, 3)
    read_in_child = in_child(lambda: os.read(first, 2))
    open("/proc/self/cmdline").close()
    yield
    yield (
        describe(first, shared, own, appending, path, random, read_only, generated),
        os.stat("/proc/self/cmdline").st_ino,
    )
    yield (
        os.read(shared, 2),
        read_in_child(),
        os.read(first, 2),
        os.read(own, 2),
        os.read(installed, 9),
        os.read(random, 4),
    )
    yield os.write(appending, b"more"), os.write(read_only, b"x"), os.read(generated, 20), tree()


@copied
def many_descriptors():
    pipes = [os.pipe() for _ in range(150)]
    os.dup2(pipes[-1][0], 900), os.close(pipes[3][0]), os.close(0), os.write(pipes[-1][1], b"last")
    yield
    yield os.listdir("/proc/self/fd"), os.read(900, 9), outcome(os.write, pipes[3][1], b"."), os.pipe()


@copied
def files_without_a_name():
    os.mkdir("gone")
    deleted, replaced, memory = (
        create("gone/f", b"deleted"),
        create("g", b"old"),
        c("memfd_create", b"m", MFD_ALLOW_SEALING),
    )
    again, unnamed, temporary = (
        os.open("gone/f", os.O_RDONLY),
        os.open(".", os.O_TMPFILE | os.O_RDWR),
        tempfile.TemporaryFile(),
    )
    os.unlink("gone/f"), os.rmdir("gone"), os.unlink("g"), create("g", b"new"), os.fchmod(replaced, 0)
    (
        os.write(memory, b"memory"),
        os.write(unnamed, b"unnamed"),
        fcntl.fcntl(memory, F_ADD_SEALS, F_SEAL_GROW),
    )
    yield
    yield describe(deleted, again, replaced, memory, unnamed, temporary.fileno())
    yield [(os.pread(number, 9, 0), os.pwrite(number, b"X", 0)) for number in (deleted, replaced, memory, unnamed)]
    yield os.read(again, 9), outcome(os.write, memory, b"more")
    yield [
        c("linkat", -100, b"/proc/self/fd/%d" % number, -100, b"%d" % number, 0x400)
        for number in (unnamed, temporary.fileno())
    ]
    yield tree()


@copied
def a_tree():
    os.makedirs("d/e"), os.mkdir("fixed"), os.mkfifo("fifo"), listener("stale").close()
    for name in ("a", "b", "c", "same_size", "d/e/f", "fixed/f", "mapped"):
        os.close(create(name, name.encode()))
    os.link("a", "d/also_a"), os.symlink("a", "link"), os.chmod("b", 0o440), os.chmod("fixed", 0o555)
    os.pwrite(create("sparse"), b"end", 50 * PAGE)
    listing = os.open(".", os.O_RDONLY)
    c("syscall", 217, listing, ctypes.create_string_buffer(96), 96)  # getdents64, for the first names
    os.chdir("d/e")
    yield
    yield os.getcwd(), os.chdir("../.."), tree(), os.lseek(listing, 0, os.SEEK_CUR)
    (
        create("d/also_a", b"through the link"),
        create("same_size", b"SAME_SIZE"),
        os.pwrite(create("sparse"), b"x", 20 * PAGE),
    )
    yield open("a").read()
    os.rename("b", "c"), os.link("c", "b"), os.unlink("a"), os.mkdir("a"), os.unlink("link"), os.symlink("c", "link")
    os.rename("d", "moved"), os.unlink("fifo"), os.unlink("stale"), os.chmod("fixed", 0o700), os.unlink("fixed/f")
    os.chmod("fixed", 0), os.close(create("new"))
    memory = mmap.mmap(create("mapped"), 0)
    memory[0] = memory[1]


@copied
def locks():
    record, whole, open_file = create("record", bytes(99)), create("whole", bytes(PAGE)), create("open_file")
    (
        fcntl.lockf(record, fcntl.LOCK_EX, 5, 10),
        fcntl.lockf(record, fcntl.LOCK_SH, 0, 50),
        fcntl.flock(whole, fcntl.LOCK_EX),
    )
    fcntl.fcntl(open_file, fcntl.F_OFD_SETLK, struct.pack("hhqqi4x", fcntl.F_WRLCK, 0, 3, 4, 0))
    memory = mmap.mmap(whole, 0)  # it keeps the lock of the original

    def ask(name, start):
        question = struct.pack("hhqqi4x", fcntl.F_WRLCK, 0, start, 0, 0)
        return struct.unpack("hhqqi4x", fcntl.fcntl(os.open(name, os.O_RDWR), fcntl.F_GETLK, question))

    ask_in_child = in_child(lambda: (ask("record", 0), ask("record", 20), ask("open_file", 0)))
    lock = waiting(fcntl.flock, os.open("whole", os.O_RDWR), fcntl.LOCK_EX)
    yield
    yield ask_in_child(), outcome(fcntl.flock, os.open("whole", os.O_RDWR), fcntl.LOCK_SH | fcntl.LOCK_NB)
    yield fcntl.flock(whole, fcntl.LOCK_UN), lock(), memory[0]


# --- pipes and sockets -----------------------------------------------------------------------------------------------


@copied
def pipes():
    begun, pages, ended, awaited, full = (os.pipe() for _ in range(5))
    os.write(begun[1], bytes(3000) + b"rest"), os.read(begun[0], 3000), fcntl.fcntl(begun[1], fcntl.F_SETPIPE_SZ, PAGE)
    for letter in b"abc":
        os.write(pages[1], bytes([letter]) * 3000)
    os.read(pages[0], 2999), os.write(ended[1], b"last"), os.close(ended[1])
    reopened = os.open(f"/proc/self/fd/{pages[0]}", os.O_RDONLY | os.O_NONBLOCK)
    read, write = waiting(os.read, awaited[0], 9), waiting(os.write, full[1], bytes(70_000))
    yield
    yield describe(*begun, reopened), room(begun[1]), room(pages[1], 3000), os.read(begun[0], 4), os.read(reopened, 3)
    yield ready(ended[0]), os.read(ended[0], 9), os.read(ended[0], 9), os.close(awaited[1]), read()
    yield len(os.read(full[0], 99_999)), write()


@copied
def named_pipes():
    for name in ("unused", "left", "both", "awaited"):
        os.mkfifo(name)
    unused, left = (os.open(name, os.O_RDONLY | os.O_NONBLOCK) for name in ("unused", "left"))
    os.close(create("left", b"left", os.O_WRONLY))
    both, opened = create("both", b"both"), waiting(os.open, "awaited", os.O_RDONLY)
    yield
    yield (
        describe(unused, left, both),
        ready(unused),
        ready(left),
        os.read(left, 9),
        os.read(os.open("both", os.O_RDONLY), 9),
    )
    yield os.open("awaited", os.O_WRONLY), opened()


@copied
def counters_and_timers():
    counters = [os.eventfd(count, flags | os.EFD_NONBLOCK) for count in (0, 1, 5) for flags in (0, os.EFD_SEMAPHORE)]
    expired, periodic = (c("timerfd_create", time.CLOCK_MONOTONIC, 0) for _ in range(2))
    c("timerfd_settime", expired, 0, struct.pack("4q", 0, 0, 0, 1), None)
    c("timerfd_settime", periodic, 0, struct.pack("4q", 0, 300_000_000, 1, 0), None)
    yield
    yield [
        (os.eventfd_write(number, 2), os.eventfd_read(number), outcome(os.eventfd_read, number)) for number in counters
    ]
    yield ready(expired), os.read(expired, 8), ready(expired), os.read(periodic, 8), os.read(periodic, 8)


@copied
def socket_tables():
    def read_tables():
        return [open(f"/proc/net/{name}").read() for name in ("tcp", "udp", "unix")]

    sockets = [udp_port(), *connected(), *socket.socketpair()]
    read_tables()  # this numbers the inodes
    sockets += connected()
    yield
    yield read_tables(), [os.fstat(sock.fileno()).st_ino for sock in sockets]


@copied
def unix_pairs():
    one, bytewise, shut, closed, reset = (socket.socketpair() for _ in range(5))
    messages = socket.socketpair(type=socket.SOCK_DGRAM)
    one[0].setsockopt(SOL_SOCKET, socket.SO_SNDBUF, 5000), one[0].send(b"one write"), one[1].send(b"back")
    [bytewise[0].send(b".") for _ in range(9)], shut[0].shutdown(socket.SHUT_WR)
    closed[0].send(b"bye"), closed[0].close(), reset[1].send(b"unread"), reset[0].close()
    messages[0].setsockopt(SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("qq", 0, 200_000))
    yield
    yield room(one[0].fileno()), room(bytewise[0].fileno(), 100), one[1].recv(9), one[0].recv(9), bytewise[1].recv(10)
    yield [(ready(end), outcome(end.recv, 9), outcome(end.send, b".")) for end in (shut[1], closed[1], reset[1])]
    yield outcome(messages[0].recv, 9), messages[0].send(b"message"), messages[1].recv(9), describe(one[0].fileno())
    yield one[0].getsockopt(SOL_SOCKET, socket.SO_PEERCRED, 12)


@copied
def unix_listeners():
    servers = [listener(name) for name in ("relative", "/tmp/absolute", "\0abstract")]
    servers.append(listener("packets", socket.SOCK_SEQPACKET))
    ends, unbound, mailbox = (
        [connection(server) for server in servers],
        socket.socket(AF_UNIX),
        socket.socket(AF_UNIX, socket.SOCK_DGRAM),
    )
    mailbox.bind("mailbox"), os.chmod("relative", 0o600), ends[0][0].send(b"request")
    accept = waiting(lambda: servers[2].accept()[1])
    yield
    yield socket.socket(AF_UNIX).connect("\0abstract"), accept(), tree()
    for pair in (*ends, *map(connection, servers)):
        yield [
            (end.getsockname(), end.getpeername(), end.getsockopt(SOL_SOCKET, socket.SO_PEERCRED, 12)) for end in pair
        ]
    clients = [socket.socket(AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) for _ in range(4)]
    yield ends[0][1].recvfrom(9), [client.connect_ex("relative") for client in clients]
    yield socket.socket(AF_UNIX, socket.SOCK_DGRAM).sendto(b"mail", "mailbox"), mailbox.recv(9)
    yield unbound.bind("\0late"), unbound.listen(), len(connection(unbound))


@copied
def network_sockets():
    server = listener(("127.0.0.1", 0), family=socket.AF_INET)
    unread, full, ended, reset, awaited = (connection(server) for _ in range(5))
    unread[0].send(b"unread"), room(full[0].fileno(), 99_999), ended[0].shutdown(socket.SHUT_WR)
    reset[1].send(b"."), reset[0].close()
    pending, receive = socket.create_connection(server.getsockname()), waiting(awaited[1].recv, 9)
    os.close(awaited[1].detach())  # now only the call has it
    yield
    yield [ready(end) for end in (server, *unread, *full, *ended, reset[1])], unread[1].recv(9), ready(unread[1])
    yield len(full[1].recv(9_999_999)), time.sleep(MOMENT), ready(full[0]), outcome(reset[1].recv, 9), ready(reset[1])
    yield awaited[0].send(b"late"), receive(), awaited[0].recv(9), pending.close(), server.accept()[0].recv(9)


@copied
def signals_for_input():
    rings, (reading, writing) = [], os.pipe()
    signal.signal(SIGIO, lambda *_: rings.append(1))
    fcntl.fcntl(reading, fcntl.F_SETOWN, os.getpid()), fcntl.fcntl(reading, fcntl.F_SETFL, os.O_ASYNC)
    yield
    yield len(rings), os.write(writing, b"."), time.sleep(MOMENT), len(rings)


@copied
def ready_lists():
    """Each file is ready for a moment, in an order other than that of the numbers. It keeps that place in the list."""
    pipe, pair, counter, server, signals = (
        os.pipe(),
        socket.socketpair(),
        os.eventfd(0),
        listener("s"),
        signalfd(SIGUSR1),
    )
    network = listener(("127.0.0.1", 0), family=socket.AF_INET)
    stream, new, epoll = connection(network), os.pipe(), select.epoll()
    steps = [
        (network, lambda: socket.create_connection(network.getsockname()), network.accept),
        (signals, lambda: signal.raise_signal(SIGUSR1), lambda: os.read(signals, 128)),
        (counter, lambda: os.eventfd_write(counter, 1), lambda: os.eventfd_read(counter)),
        (stream[1], lambda: stream[0].send(b"."), lambda: stream[1].recv(1)),
        (pipe[0], lambda: os.write(pipe[1], b"."), lambda: os.read(pipe[0], 1)),
        (server, lambda: socket.socket(AF_UNIX).connect("s"), server.accept),
        (pair[1], lambda: pair[0].send(b"."), lambda: pair[1].recv(1)),
    ]
    epoll.register(new[0], EPOLLIN)
    for file, make_ready, consume in steps:
        epoll.register(file, EPOLLIN), make_ready(), time.sleep(MOMENT), consume()
    yield
    os.write(new[1], b".")
    for _, make_ready, _ in reversed(steps):
        make_ready(), time.sleep(MOMENT)
    yield epoll.poll(0)


@copied
def edges_and_one_shots():
    reported, unreported, fired, armed, level = (os.pipe() for _ in range(5))
    pair, epoll, idle = socket.socketpair(), select.epoll(), select.epoll()
    modes = [(reported, EPOLLET), (unreported, EPOLLET), (fired, EPOLLONESHOT), (armed, EPOLLONESHOT), (level, 0)]
    for pipe, mode in modes:
        epoll.register(pipe[0], EPOLLIN | mode)
    (
        epoll.register(pair[0], EPOLLOUT | EPOLLET),
        epoll.register(reported[1], EPOLLOUT | EPOLLET),
        idle.register(armed[0], EPOLLIN),
    )
    (
        [os.write(pipe[1], b".") for pipe in (level, reported, fired)],
        epoll.poll(0),
        os.read(fired[0], 1),
        os.write(unreported[1], b"."),
    )
    wait = waiting(idle.poll)
    yield
    yield os.close(fired[1]), epoll.poll(0), os.write(armed[1], b"."), epoll.poll(0), epoll.poll(0), wait()
    yield epoll.modify(fired[0], EPOLLIN), os.write(reported[1], b"."), epoll.poll(0)
