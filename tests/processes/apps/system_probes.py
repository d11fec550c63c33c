"""Probes of the calls that only executables can make. Each runs on Linux and under the tracer, and must return the same.

`main` runs these, or those of `kernel_probes`, each in a child process with a directory of its own.
"""

import array
import ctypes
import errno
import fcntl
import mmap
import os
import select
import signal
import socket
import stat
import struct
import sys
import time
import traceback
from signal import SIGALRM, SIGCHLD, SIGKILL, SIGTERM, SIGUSR1, SIGUSR2
from socket import AF_UNIX, SOL_SOCKET

import kernel_probes
from kernel_probes import HERE, connected, in_thread, outcome, udp_port, wait_for

PROBES = {}
LIBC = ctypes.CDLL(None, use_errno=True)
LIBC.shmat.restype = ctypes.c_void_p
MOMENT = 0.02
"""A sleep that lets another thread begin to wait. No result depends on whether it has."""
LARGE = 1_000_000
KEY = 0x51000000 + os.getpid()
"""Keys of System V are common to all processes of a real machine."""


def probe(function):
    PROBES[function.__name__] = function
    return function


def c(name, *arguments):
    """Call the C library. Unlike Python's functions, this repeats nothing after EINTR."""
    result = getattr(LIBC, name)(*arguments)
    return errno.errorcode[ctypes.get_errno()] if result == -1 else result


def child(function, *arguments):
    if pid := os.fork():
        return pid
    try:
        result = function(*arguments)
        os._exit(result if type(result) is int else 0)
    finally:
        traceback.print_exc()
        os._exit(99)


def status(pid):
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def until_zombie(pid):
    os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
    return pid


def later(function, *arguments):
    return in_thread(lambda: (time.sleep(MOMENT), function(*arguments)))


def block(*numbers):
    signal.pthread_sigmask(signal.SIG_BLOCK, numbers)


def signal_set(number):
    return struct.pack("Q120x", 1 << number - 1)


def keep_interrupting(restart=False):
    signal.signal(SIGALRM, lambda *_: None)
    signal.siginterrupt(SIGALRM, not restart)
    signal.setitimer(signal.ITIMER_REAL, 0.005, 0.005)


def times(interval_s, first_s):
    return struct.pack("4q", *divmod(int(interval_s * 1e9), 10**9), *divmod(int(first_s * 1e9), 10**9))


def read_all(descriptor):
    return b"".join(iter(lambda: os.read(descriptor, 65536), b""))


def write_file(path, text, mode=0o644):
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT, mode)
    os.write(descriptor, text.encode())
    os.close(descriptor)


def output_of(function):
    reading, writing = os.pipe()
    pid = child(lambda: (os.dup2(writing, 1), function()))
    os.close(writing)
    return read_all(reading).decode(), status(pid)


# --- processes -------------------------------------------------------------------------------------------------------


@probe
def ids_of_a_child():
    me = os.getpid()
    return status(
        child(
            lambda: int(
                os.getppid() == me and os.getpgrp() == me and os.setsid() is None and os.getsid(0) == os.getpid()
            )
        )
    )


@probe
def ways_to_wait():
    sleeper, ended = child(signal.pause), until_zombie(child(lambda: 3))
    info = os.waitid(os.P_ALL, 0, os.WEXITED)
    first = info.si_pid == ended, info.si_uid == os.getuid(), info.si_status, os.waitpid(-1, os.WNOHANG)
    os.setpgid(sleeper, 0), os.killpg(sleeper, SIGTERM)
    return first, os.waitpid(-sleeper, 0) == (sleeper, SIGTERM), outcome(os.wait), outcome(os.kill, sleeper, 0)


@probe
def a_zombie_keeps_its_ids():
    pid = until_zombie(child(os.setsid))
    return (
        outcome(os.getpgid, pid) == pid,
        outcome(os.getsid, pid) == pid,
        outcome(os.kill, pid, 0),
        outcome(os.killpg, pid, 0),
    )


@probe
def the_first_process_exists():
    return outcome(os.kill, 1, 0) in (None, "EPERM")


@probe
def a_group_is_killed_with_its_sender():
    reading, writing = os.pipe()
    pid = child(lambda: (os.setsid(), [child(signal.pause) for _ in range(3)], os.kill(0, SIGKILL)))
    os.close(writing)
    return status(pid), read_all(reading)


@probe
def ignored_children_leave_no_zombies():
    signal.signal(SIGCHLD, signal.SIG_IGN)
    child(time.sleep, MOMENT)
    return outcome(os.wait)


@probe
def the_signal_for_a_child_tells_how_it_has_ended():
    block(SIGCHLD)
    pid = child(lambda: 7)
    info, descriptor = signal.sigwaitinfo([SIGCHLD]), LIBC.signalfd(-1, signal_set(SIGCHLD), 0)
    other = child(signal.raise_signal, SIGTERM)
    code, sender, number, value = struct.unpack_from("8xiI24xii", os.read(descriptor, 128))
    return info.si_code, info.si_pid == pid, info.si_status, code, sender == other, number, value


@probe
def a_flag_declines_zombies():
    block(SIGCHLD)
    LIBC.sigaction(SIGCHLD, struct.pack("136xi12x", 2), None)  # SA_NOCLDWAIT
    return outcome(os.waitpid, child(time.sleep, MOMENT), 0), signal.sigpending()


@probe
def rules_of_groups_and_sessions():
    reading, writing = os.pipe()
    alone = child(lambda: (os.setsid(), os.write(writing, b"."), signal.pause()))
    os.read(reading, 1)
    first, second = child(signal.pause), child(signal.pause)
    # Linux returns from a spawn just before it marks the child as having run `exec`, so wait for the new program's output.
    to_pipe = [(os.POSIX_SPAWN_DUP2, writing, 1)]
    spawned = os.posix_spawn("/bin/sh", ["sh", "-c", "echo; exec /bin/sleep 9"], {}, file_actions=to_pipe)
    os.read(reading, 1)
    moves = (alone, 0), (spawned, 0), (os.getppid(), 0), (first, alone), (first, second), (first, 0), (second, first)
    results = [outcome(os.setpgid, *move) for move in moves]
    os.killpg(first, SIGTERM), os.kill(alone, SIGKILL)
    ends = [os.waitpid(-first, 0)[1] for _ in (first, second)]
    return (
        results,
        ends,
        outcome(os.setsid),
        outcome(os.waitpid, -first, 0),
        os.waitid(os.P_PGID, 0, os.WEXITED | os.WNOHANG),
    )


@probe
def a_child_gets_a_signal_at_the_end_of_its_parent():
    def grandchild(writing):
        block(SIGUSR1), LIBC.prctl(1, SIGUSR1), os.close(writing)
        print(signal.sigwait([SIGUSR1]).name, flush=True)

    def parent():
        reading, writing = os.pipe()
        child(grandchild, writing), os.close(writing), read_all(reading)

    return output_of(parent)


@probe
def exec_from_a_thread():
    def replace():
        in_thread(time.sleep, 100)
        in_thread(os.execv, "/bin/sh", ["sh", "-c", f"test $$ = {os.getpid()} && echo same; exit 4"])
        time.sleep(100)

    return output_of(replace)


@probe
def spawn_and_failed_exec():
    return status(os.posix_spawn("/bin/sh", ["sh", "-c", "exit 5"], {})), outcome(os.posix_spawn, "/no", ["no"], {})


@probe
def a_script_is_run_by_its_absolute_path():
    write_file("script", '#!/bin/sh -e\necho "${0#$(pwd)}" "$@"; false; echo not reached\n', 0o755)
    write_file("unmarked", "#!/bin/sh\n")
    script = os.path.abspath("script")
    return output_of(lambda: os.execv(script, ["x", "a", "b"])), outcome(os.execv, os.path.abspath("unmarked"), ["x"])


@probe
def the_main_thread_ends_first():
    exit_thread = {"x86_64": 60, "aarch64": 93}[os.uname().machine]
    return status(child(lambda: (later(os._exit, 6), LIBC.syscall(exit_thread, 0))))


# --- signals ---------------------------------------------------------------------------------------------------------


@probe
def calls_that_a_handler_interrupts():
    keep_interrupting()
    buffer, (client, _server), listener = ctypes.create_string_buffer(128), connected(), socket.create_server(HERE)
    sleeper, epoll, held = child(signal.pause), select.epoll(), os.open("f", os.O_RDWR | os.O_CREAT)
    fcntl.flock(held, fcntl.LOCK_EX), os.mkfifo("fifo")
    return [
        *(c("read", os.pipe()[0], buffer, 1), c("recv", client.fileno(), buffer, 1, 0), c("pause")),
        *(c("accept", listener.fileno(), None, None), c("poll", None, 0, 100_000), c("usleep", 100_000_000)),
        *(c("select", 0, None, None, None, None), c("epoll_wait", epoll.fileno(), buffer, 1, -1)),
        *(c("waitpid", sleeper, None, 0), c("flock", os.open("f", 0), fcntl.LOCK_EX), c("open", b"fifo", 0)),
        *(c("syscall", 202, ctypes.byref(ctypes.c_int()), 0, 0, None), c("sigwaitinfo", signal_set(SIGUSR1), None)),
    ]


@probe
def calls_that_restart_after_a_handler():
    (reading, writing), (client, server), buffer = os.pipe(), connected(), ctypes.create_string_buffer(8)
    keep_interrupting(restart=True)
    pid = child(lambda: [(time.sleep(MOMENT), os.write(descriptor, b"x")) for descriptor in (writing, server.fileno())])
    restarted = c("read", reading, buffer, 1), c("recv", client.fileno(), buffer, 1, 0), c("wait", None) == pid
    return restarted, c("poll", None, 0, 100_000), c("usleep", 100_000_000)


def _write_while_a_child_ends(writing, reading):
    child(time.sleep, MOMENT / 2)
    child(lambda: (os.close(writing), time.sleep(2 * MOMENT), read_all(reading)))
    return os.write(writing, bytes(8 * LARGE))


@probe
def an_ignored_signal_cuts_no_transfer_short():
    pairs = [os.pipe()[::-1], *[[end.detach() for end in pair] for pair in (socket.socketpair(), connected())]]
    return [_write_while_a_child_ends(*pair) for pair in pairs]


@probe
def a_signal_from_a_thread_goes_to_the_main_thread():
    signal.signal(SIGUSR1, lambda *_: 1 / 0)
    began = time.monotonic()
    try:
        later(os.kill, os.getpid(), SIGUSR1), time.sleep(20)
    except ZeroDivisionError:
        return time.monotonic() - began < 20


@probe
def a_signal_names_its_sender():
    block(SIGUSR1, SIGCHLD)
    pid = child(os.kill, os.getpid(), SIGUSR1)
    infos = signal.sigwaitinfo([SIGUSR1]), signal.sigtimedwait([SIGCHLD], 20)
    return [(info.si_pid == pid, info.si_uid == os.getuid(), info.si_code) for info in infos], signal.sigtimedwait(
        [SIGUSR2], 0.001
    )


@probe
def signalfd_in_epoll():
    block(SIGUSR1)
    descriptor, epoll = c("signalfd", -1, signal_set(SIGUSR1), 0), select.epoll()
    epoll.register(descriptor, select.EPOLLIN)
    pid = child(lambda: (time.sleep(MOMENT), os.kill(os.getppid(), SIGUSR1), signal.pause()))
    events = epoll.poll(20)
    number, _, code, sender, user = struct.unpack_from("IiiII", os.read(descriptor, 128))
    return len(events), number, code, sender == pid, user == os.getuid()


@probe
def a_mask_that_lasts_for_one_call():
    signal.signal(SIGUSR1, lambda *_: None), signal.signal(signal.SIGPIPE, lambda *_: None)
    block(SIGUSR1, signal.SIGPIPE)
    epoll, buffer, results = select.epoll(), ctypes.create_string_buffer(16), []
    calls = (
        ("sigsuspend",),
        ("ppoll", None, 0, None),
        ("pselect", 0, None, None, None, None),
        ("epoll_pwait", epoll.fileno(), buffer, 1, -1),
    )
    for call in calls:
        os.kill(os.getpid(), SIGUSR1)
        results.append(c(*call, bytes(128)))
    reading, writing = os.pipe()
    time.sleep(0.001)
    os.close(reading), outcome(os.write, writing, b"x")
    return results, c("sigsuspend", bytes(128)), sorted(map(int, signal.pthread_sigmask(signal.SIG_BLOCK, [])))


@probe
def a_broken_pipe_ends_the_writer():
    def write(ends):
        signal.signal(signal.SIGPIPE, signal.SIG_DFL), ends[1].close()
        while True:
            outcome(ends[0].send, b"x"), time.sleep(0.001)

    return status(child(lambda: write(connected()))), status(child(lambda: write(socket.socketpair())))


@probe
def sigcont_during_a_large_write():
    reading, writing = os.pipe()
    child(lambda: (os.close(writing), time.sleep(MOMENT), os.kill(os.getppid(), signal.SIGCONT), read_all(reading)))
    return os.write(writing, bytes(LARGE))


# --- timers ----------------------------------------------------------------------------------------------------------


def posix_timer(number, value):
    timer = ctypes.c_void_p()
    c("timer_create", 1, struct.pack("qii48x", value, number, 0), ctypes.byref(timer))
    return timer


def take_signal(number, seconds):
    """Return the code and the value of a signal."""
    info = ctypes.create_string_buffer(128)
    result = c("sigtimedwait", signal_set(number), info, struct.pack("qq", seconds, 0))
    return struct.unpack_from("8xi12xq", info) if result == number else result


@probe
def two_timers_with_one_signal():
    block(signal.SIGRTMIN)
    for value in (1, 2):
        c("timer_settime", posix_timer(signal.SIGRTMIN, value), 0, times(0, 0.001), None)
    time.sleep(MOMENT)
    return sorted(take_signal(signal.SIGRTMIN, 20) for _ in range(2))


@probe
def a_timer_queues_one_signal():
    block(signal.SIGRTMIN)
    c("timer_settime", timer := posix_timer(signal.SIGRTMIN, 7), 0, times(0.001, 0.001), None)
    time.sleep(MOMENT)
    first, overruns = take_signal(signal.SIGRTMIN, 20), c("timer_getoverrun", timer)
    c("timer_delete", timer), take_signal(signal.SIGRTMIN, 0)
    return first, overruns > 5, take_signal(signal.SIGRTMIN, 0), c("timer_delete", timer)


@probe
def a_timerfd_counts_periods():
    timer, epoll = c("timerfd_create", 1, os.O_NONBLOCK), select.epoll()
    epoll.register(timer, select.EPOLLIN | select.EPOLLET)
    unset = outcome(os.read, timer, 8)
    c("timerfd_settime", timer, 0, times(0.001, 0.001), None), time.sleep(MOMENT)
    fired = len(epoll.poll(20)), struct.unpack("Q", os.read(timer, 8))[0] > 5, len(epoll.poll(20))
    c("timerfd_settime", timer, 0, times(0, 0), None)
    disarmed = select.select([timer], [], [], 0.001)[0]
    c("timerfd_settime", timer, 1, times(0, time.monotonic() + 0.001), None), os.set_blocking(timer, True)
    return unset, fired, disarmed, os.read(timer, 8)


@probe
def an_alarm_survives_exec_and_not_fork():
    signal.alarm(1000)
    replace = lambda: (signal.setitimer(signal.ITIMER_REAL, MOMENT), os.execv("/bin/sleep", ["sleep", "20"]))
    return status(child(signal.alarm, 0)), signal.alarm(0) > 900, status(child(replace))


# --- futexes, semaphores and shared memory ---------------------------------------------------------------------------


def shared_memory():
    return (ctypes.c_char * 4096).from_buffer(mmap.mmap(-1, 4096))


@probe
def a_semaphore_between_processes():
    c("sem_init", semaphore := shared_memory(), 1, 0)
    child(lambda: (time.sleep(MOMENT), c("sem_post", semaphore)))
    return c("sem_wait", semaphore), c("sem_timedwait", semaphore, times(0, time.time() + 0.001)[16:])


@probe
def a_futex_where_shared_memory_was():
    LIBC.mmap.restype = ctypes.c_long
    word = ctypes.c_void_p(LIBC.mmap(None, 4096, 3, mmap.MAP_SHARED | mmap.MAP_ANONYMOUS, -1, 0))
    c("syscall", 202, word, 1, 1)
    LIBC.mmap(word, 4096, 3, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | 0x10, -1, 0)
    later(lambda: (shared_memory(), ctypes.memset(word, 1, 1), c("syscall", 202, word, 1, 1)))
    return c("syscall", 202, word, 0, 0, struct.pack("qq", 20, 0)) in (0, "EAGAIN")


@probe
def a_robust_mutex_outlives_its_owner():
    mutex, settings, (reading, writing) = shared_memory(), ctypes.create_string_buffer(8), os.pipe()
    c("pthread_mutexattr_setpshared", settings, 1), c("pthread_mutexattr_setrobust", settings, 1)
    c("pthread_mutex_init", mutex, settings)
    child(
        lambda: (c("pthread_mutex_lock", mutex), os.close(writing), time.sleep(MOMENT), os.kill(os.getpid(), SIGKILL))
    )
    os.close(writing), read_all(reading)
    return errno.errorcode[c("pthread_mutex_lock", mutex)]


def semop(number, *operations, timeout=None):
    return c("semtimedop", number, b"".join(struct.pack("Hhh", *step) for step in operations), len(operations), timeout)


@probe
def system_v_semaphores():
    key, values, no_wait, undo = KEY, (ctypes.c_ushort * 2)(1, 0), 0o4000, 0x1000
    missing, number = c("semget", key, 2, 0), c("semget", key, 2, 0o3600)
    results = [missing, c("semget", key, 0, 0) == number, c("semget", key, 2, 0o3600), c("semget", key, 3, 0)]
    results += [
        c("semctl", number, 0, 17, values),
        semop(number, (0, -1, 0), (1, -1, no_wait)),
        semop(number, (2, 1, 0)),
    ]
    results += [semop(number, (0, 0, 0), timeout=struct.pack("qq", 0, 1000)), c("semctl", number, 0, 12)]
    pid = child(lambda: (semop(number, (0, -1, undo), (1, 1, 0)), time.sleep(MOMENT)))
    results += [semop(number, (1, -1, 0)), c("semctl", number, 0, 12) in (0, 1), semop(number, (0, -1, 0)), status(pid)]
    results += [c("semctl", number, 1, 16, 32767), semop(number, (1, 1, 0)), c("semctl", number, 1, 11) == os.getpid()]
    results += [c("semctl", number, 0, 13, values), list(values)]
    later(c, "semctl", number, 0, 0)
    return *results, semop(number, (0, -1, 0)) in ("EIDRM", "EINVAL"), c("semctl", number, 0, 12)


@probe
def system_v_shared_memory():
    number, description = c("shmget", KEY, 5000, 0o3600), ctypes.create_string_buffer(112)
    address = LIBC.shmat(number, None, 0)
    status(child(lambda: ctypes.memset(LIBC.shmat(c("shmget", KEY, 0, 0), None, 0), 65, 2) and None))
    c("shmctl", number, 2, description), c("shmctl", number, 0, None)
    return ctypes.string_at(address), struct.unpack_from("48xQ32xQ", description), c("shmget", KEY, 0, 0)


# --- pipes and sockets -----------------------------------------------------------------------------------------------


@probe
def both_ends_of_a_named_pipe_wait():
    os.mkfifo("fifo")
    results = [outcome(os.open, "fifo", os.O_WRONLY | os.O_NONBLOCK)]
    for reader_s, writer_s in ((0, MOMENT), (MOMENT, 0)):
        pid = child(lambda: (time.sleep(writer_s), write_file("fifo", "text")))
        time.sleep(reader_s)
        results += [read_all(reading := os.open("fifo", os.O_RDONLY)), os.close(reading), status(pid)]
    return results


@probe
def a_named_pipe_without_its_name():
    os.mkfifo("fifo")
    both = os.open("fifo", os.O_RDWR)
    os.remove("fifo"), later(os.write, both, b"x")
    return os.read(both, 1)


@probe
def large_transfers_in_parts():
    (one, other), parts = socket.socketpair(), [bytearray(LARGE), bytearray(LARGE)]
    in_thread(one.sendmsg, [b"a" * (LARGE // 2), b"b" * (3 * LARGE // 2)])
    return other.recvmsg_into(parts, 0, socket.MSG_WAITALL)[0], parts[0].count(b"a"), parts[1].count(b"b")


@probe
def a_partial_send_raises_no_signal():
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    one, other = socket.socketpair()
    in_thread(lambda: (other.recv(1), time.sleep(MOMENT), other.shutdown(socket.SHUT_RD), other.close()))
    return 0 < one.send(bytes(LARGE)) < LARGE


@probe
def timeouts_of_unix_sockets():
    (one, _other), listener = socket.socketpair(), socket.create_server("s", family=AF_UNIX)
    for sock in (one, listener):
        for option in (socket.SO_RCVTIMEO, socket.SO_SNDTIMEO):
            sock.setsockopt(SOL_SOCKET, option, struct.pack("qq", 0, 5000))
    return outcome(one.recv, 1), 0 < one.send(bytes(LARGE)) < LARGE, outcome(one.send, b"x"), outcome(listener.accept)


@probe
def a_connection_is_passed_to_another_process():
    one, other = socket.socketpair()
    pid = child(lambda: os.write(socket.recv_fds(other, 1, 1)[1][0], b"hello"))
    client, server = connected()
    socket.send_fds(one, [b"x"], [server.fileno()]), server.close()
    return read_all(client.fileno()), status(pid)


@probe
def descriptors_in_a_datagram_to_a_name():
    receiver, sender, (reading, writing) = (
        socket.socket(AF_UNIX, socket.SOCK_DGRAM),
        socket.socket(AF_UNIX, socket.SOCK_DGRAM),
        os.pipe(),
    )
    receiver.bind(os.path.abspath("r")), sender.bind("s"), os.write(writing, b"x")
    sender.sendmsg([b"m"], [(SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [reading]))], 0, os.path.abspath("r"))
    data, descriptors, _, name = socket.recv_fds(receiver, 9, 1)
    while not (full := outcome(sender.sendto, b"", socket.MSG_DONTWAIT, "r")):
        pass
    return data, [os.read(descriptor, 1) for descriptor in descriptors], name, full


@probe
def names_and_owners_of_unix_sockets():
    results = []
    for name in ("s", os.path.abspath("t"), b"\0probe%d" % os.getpid()):
        listener, client = socket.create_server(name, family=AF_UNIX), socket.socket(AF_UNIX)
        client.connect(name)
        server, unnamed = listener.accept()
        owner = struct.unpack("iII", server.getsockopt(SOL_SOCKET, socket.SO_PEERCRED, 12))
        results += [
            listener.getsockname() == client.getpeername() == name,
            unnamed,
            owner == (os.getpid(), os.getuid(), os.getgid()),
        ]
        results += [
            outcome(socket.socket(AF_UNIX).bind, name),
            listener.close(),
            outcome(socket.socket(AF_UNIX).connect, name),
        ]
    return results, stat.S_ISSOCK(os.stat("s").st_mode)


@probe
def sendfile_to_each_kind():
    write_file("f", "content")
    pairs = [os.pipe()[::-1], *[[end.detach() for end in pair] for pair in (socket.socketpair(), connected())]]
    return [
        (outcome(os.sendfile, writing, os.open("f", 0), 1, 99), os.close(writing), read_all(reading))
        for writing, reading in pairs
    ]


@probe
def a_waiting_call_keeps_its_socket_open():
    (client, server), received = connected(), []
    copy, number = server.dup(), server.fileno()
    reader = in_thread(lambda: received.append(outcome(os.read, number, 9)))
    time.sleep(MOMENT), server.close(), client.send(b"x"), reader.join()
    return received in ([b"x"], ["EBADF"]), len(select.select([copy], [], [], 0)[0]) == (received != [b"x"])


@probe
def a_read_of_nothing_does_not_wait():
    client, _server = connected()
    return c("read", client.fileno(), None, 0), c("read", os.pipe()[0], None, 0)


@probe
def select_ignores_a_hangup_that_it_does_not_ask_for():
    reading, writing = os.pipe()
    os.close(writing)
    return select.select([], [], [reading], 0.3)


@probe
def edges_of_a_connection():
    (client, server), epoll = connected(), select.epoll()
    (
        server.setblocking(False),
        epoll.register(server, select.EPOLLIN | select.EPOLLOUT | select.EPOLLRDHUP | select.EPOLLET),
    )
    events = lambda seconds=20: [flags for _, flags in epoll.poll(seconds)]
    results = [events(), events(0), client.send(b"a"), events(), events(0), client.send(b"b"), events(), server.recv(9)]
    return *results, events(0), client.shutdown(socket.SHUT_WR), events(), server.shutdown(socket.SHUT_WR), events()


@probe
def processes_share_a_listener():
    listener = socket.create_server(HERE)
    workers = [child(lambda: listener.accept()[0].send(b"x")) for _ in range(3)]
    return [socket.create_connection(listener.getsockname()).recv(1) for _ in workers], list(map(status, workers))


@probe
def interfaces_and_names():
    addresses = socket.getaddrinfo("localhost", 80, socket.AF_INET, socket.SOCK_STREAM, 0, socket.AI_ADDRCONFIG)
    return (
        socket.if_nameindex()[0],
        socket.if_nametoindex("lo"),
        addresses[0][4],
        socket.getnameinfo(("127.0.0.1", 1), 2),
    )


# --- files -----------------------------------------------------------------------------------------------------------


@probe
def a_record_lock_names_its_owner():
    descriptor, (reading, writing) = os.open("f", os.O_RDWR | os.O_CREAT), os.pipe()
    pid = child(lambda: (fcntl.lockf(descriptor, fcntl.LOCK_EX), os.close(writing), signal.pause()))
    os.close(writing), read_all(reading)
    owner = struct.unpack(
        "hhqqi4x", fcntl.fcntl(descriptor, fcntl.F_GETLK, struct.pack("hhqqi4x", fcntl.F_WRLCK, 0, 0, 0, 0))
    )[4]
    later(os.kill, pid, SIGKILL)
    return owner == pid, fcntl.lockf(descriptor, fcntl.LOCK_EX)


@probe
def a_directory_changes_while_it_is_read():
    names, seen = [f"{number:0100}" for number in range(400)], []
    for name in names:
        os.mknod(name)
    for entry in os.scandir():
        seen += [entry.name] * (entry.inode() == entry.stat().st_ino)
        os.remove(entry)
    return sorted(seen) == names, os.listdir()


@probe
def links():
    os.makedirs("a/b"), write_file("a/f", "x"), os.link("a/f", "hard"), os.symlink(os.path.abspath("a/b"), "soft")
    return [
        *(os.path.samefile("hard", "a/f"), os.stat("hard").st_nlink, os.readlink("soft") == os.path.abspath("a/b")),
        *(os.path.realpath("soft") == os.path.abspath("a/b"), os.lstat("soft").st_size == len(os.readlink("soft"))),
        *(os.path.exists("soft/../f"), os.path.exists("no/../hard"), os.path.exists(os.path.abspath("hard") + "/.")),
        *(
            outcome(os.symlink, "/proc/no", "dangling"),
            os.readlink("dangling"),
            os.access("dangling", 0, follow_symlinks=False),
        ),
    ]


@probe
def a_link_to_standard_output():
    status(child(os.symlink, "/dev/stdout", "log"))
    return output_of(lambda: write_file("log", "text"))


@probe
def attributes_of_a_file_without_a_name():
    descriptor = os.open("f", os.O_RDWR | os.O_CREAT)
    os.remove("f")
    results = (
        outcome(os.fchown, descriptor, -1, -1),
        outcome(os.fchmod, descriptor, 0o600),
        outcome(os.utime, descriptor, (5, 5)),
    )
    return results, os.fstat(descriptor).st_mtime, oct(os.fstat(descriptor).st_mode)


@probe
def files_of_a_process():
    descriptor, me = os.open("f", os.O_RDWR | os.O_CREAT), os.getpid()
    thread, fields = in_thread(time.sleep, 100), open("/proc/self/stat").read().split()
    return [
        *(os.readlink("/proc/self") == str(me), os.readlink(f"/proc/{me}/fd/{descriptor}") == os.path.abspath("f")),
        *(
            sorted(map(int, os.listdir("/proc/self/task"))) == sorted([me, thread.native_id]),
            str(me) in os.listdir("/proc"),
        ),
        *(list(map(int, (fields[0], *fields[3:5]))) == [me, os.getppid(), os.getpgrp()], len(fields)),
        *(os.readlink("/proc/self/cwd") == os.getcwd(), os.path.exists("/proc/self/root" + os.path.abspath("f"))),
        os.readlink("/proc/self/exe") == os.path.realpath(sys.executable),
    ]


@probe
def a_child_shares_a_changed_page():
    """Redis checks this on arm64."""
    page = mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE)
    page[0] = 1
    address = ctypes.addressof(ctypes.c_char.from_buffer(page))

    def is_shared():
        is_inside = False
        for first, second, *_ in map(str.split, open("/proc/self/smaps")):
            if "-" in first:
                start, end = (int(bound, 16) for bound in first.split("-"))
                is_inside = start <= address < end
            elif is_inside and first == "Shared_Dirty:":
                os._exit(int(second) > 0)

    return status(child(is_shared))


@probe
def a_timer_of_processor_time_ignores_sleep():
    rings = []
    signal.signal(signal.SIGPROF, lambda *_: rings.append(1))
    signal.setitimer(signal.ITIMER_PROF, 0.005)
    time.sleep(0.1)
    after_sleep = len(rings)
    while not rings:
        os.getppid(), sum(range(50))
    return after_sleep, len(rings)


@probe
def one_thread_names_another():
    import threading

    stop = threading.Event()
    thread = threading.Thread(target=stop.wait)
    thread.start()
    result = LIBC.pthread_setname_np(ctypes.c_ulong(thread.ident), b"worker")
    name = open(f"/proc/self/task/{thread.native_id}/comm").read()
    stop.set()
    return result, name


def socket_rows(table):
    with open(f"/proc/self/net/{table}", errors="replace") as file:
        return [line.split() for line in file][1:]


def listed(table, sock):
    """Return the addresses, state and receive queue of a socket's row, and whether its port and user are right."""
    inode = os.readlink(f"/proc/self/fd/{sock.fileno()}").strip("socket:[]")
    return [
        (
            local[:-5],
            int(local[-4:], 16) == sock.getsockname()[1],
            remote[:-5],
            state,
            queues[9:],
            int(uid) == os.getuid(),
        )
        for _, local, remote, state, queues, _, _, uid, _, row_inode, *_ in socket_rows(table)
        if row_inode == inode
    ]


@probe
def proc_lists_tcp_sockets():
    def states_without_socket():
        ends = f":{near_port:04X}", f":{server.getsockname()[1]:04X}"
        rows = [row for row in socket_rows("tcp") if {row[1][-5:], row[2][-5:]} == set(ends)]
        return [row[3] for row in rows if row[9] == "0"]

    server, unbound = socket.create_server(HERE), socket.socket()
    near = socket.create_connection(server.getsockname())
    near_port = near.getsockname()[1]
    wait_for(server, select.POLLIN)
    steps = [listed("tcp", unbound), listed("tcp", server), states_without_socket()]
    far = server.accept()[0]
    near.send(b"abc"), wait_for(far, select.POLLIN)
    steps += listed("tcp", far), far.recv(3), near.shutdown(socket.SHUT_WR), far.recv(1)
    while listed("tcp", near)[0][3] == "04":  # FIN-WAIT-1 lasts until the acknowledgement arrives
        time.sleep(MOMENT)
    steps += listed("tcp", near), listed("tcp", far), far.close(), near.recv(1), near.close()
    while states_without_socket() != ["06"]:  # TIME-WAIT
        time.sleep(MOMENT)
    return steps


@probe
def proc_lists_udp_sockets():
    unbound, near, far = socket.socket(type=socket.SOCK_DGRAM), udp_port(), udp_port()
    near.connect(far.getsockname())
    return [listed("udp", sock) for sock in (unbound, near, far)]


@probe
def proc_lists_unix_sockets():
    server, abstract, pair = socket.socket(AF_UNIX), socket.socket(AF_UNIX, socket.SOCK_DGRAM), socket.socketpair()
    server.bind("name"), server.listen(), abstract.bind(f"\0probe-{KEY}")
    rows = {row[6]: row[3:6] + row[7:] for row in socket_rows("unix")}
    found = [rows.get(str(os.fstat(sock.fileno()).st_ino)) for sock in (server, abstract, pair[0], socket.socket())]
    return repr(found).replace(str(KEY), "")


def run_probe(function, writing):
    os.setpgid(0, 0), os.mkdir(function.__name__), os.chdir(function.__name__)
    os.write(writing, repr(function()).encode())


def main():
    """Print the name and the result of each probe. Arguments: the module, and names if not all shall run."""
    signal.pthread_sigmask(signal.SIG_SETMASK, [])  # the mask is inherited, and `perf stat` blocks SIGWINCH
    probes = kernel_probes.PROBES if sys.argv[1] == "kernel_probes" else PROBES
    for name in sys.argv[2:] or probes:
        reading, writing = os.pipe()
        pid = child(run_probe, probes[name], writing)
        os.close(writing)
        result = os.read(reading, 65536).decode() if select.select([reading], [], [], 25)[0] else "hangs"
        outcome(os.killpg, pid, SIGKILL), os.waitpid(pid, 0), os.close(reading)
        print(name, result, flush=True)


if __name__ == "__main__":
    main()
