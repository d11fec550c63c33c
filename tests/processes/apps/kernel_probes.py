"""Probes of the kernel. Each runs on Linux and in a peer, and must return the same. To add one, add a function.

A probe uses only the loopback network. Its result must not depend on the speed of the machine: wait for events, not for a time.
"""

import errno
import fcntl
import gc
import os
import resource
import select
import signal
import socket
import struct
import sys
import threading
import time
import weakref
from socket import IPPROTO_IP, IPPROTO_IPV6, IPPROTO_TCP, IPPROTO_UDP, SOL_SOCKET

PROBES = {}
LIMITS = {}
"""The probes that differ, each with the words of docs/reference/programs.md that say so."""
HERE = "127.0.0.1", 0
IP_PKTINFO, IP_MTU_DISCOVER, IP_RECVTTL, IPV6_MTU_DISCOVER, UDP_SEGMENT, UDP_GRO = 8, 10, 12, 23, 103, 104
"""Python 3.11 lacks these names."""
IPV6_DONTFRAG = 62
"""The Python of conda-forge lacks this one."""


def probe(function):
    PROBES[function.__name__] = function
    return function


def limit(words):
    def add(function):
        LIMITS[function.__name__] = words
        return probe(function)

    return add


def outcome(call, *arguments):
    try:
        return call(*arguments)
    except OSError as error:
        return errno.errorcode.get(error.errno, type(error).__name__)


def connected():
    with socket.create_server(HERE) as server:
        return socket.create_connection(server.getsockname()), server.accept()[0]


def in_thread(function, *arguments):
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread


def wait_for(sock, events):
    poll = select.poll()
    poll.register(sock, events)
    poll.poll()


def read_all(sock):
    return sum(map(len, iter(lambda: sock.recv(65_536), b"")))


def abort(sock):
    sock.setsockopt(SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    sock.close()


def fill(sock):
    sock.settimeout(0.05)
    result = outcome(sock.sendall, bytes(30_000_000))
    sock.settimeout(None)
    return result


def udp_port():
    sock = socket.socket(type=socket.SOCK_DGRAM)
    sock.bind(HERE)
    return sock


@probe
def blocking_send_takes_all():
    near, far = connected()
    in_thread(read_all, far)
    return near.send(bytes(1_000_000)), os.write(near.fileno(), bytes(1_000_000))


@probe
def small_send_buffer_gives_a_short_write():
    near, far = connected()
    near.setsockopt(SOL_SOCKET, socket.SO_SNDBUF, 4_096)
    near.setblocking(False)
    return near.send(bytes(200_000)) < 200_000, near.getsockopt(SOL_SOCKET, socket.SO_SNDBUF)


@probe
def small_receive_buffer_loses_nothing():
    server = socket.create_server(HERE)
    server.setsockopt(SOL_SOCKET, socket.SO_RCVBUF, 8_192)
    near, far = socket.create_connection(server.getsockname()), server.accept()[0]
    in_thread(lambda: (near.sendall(bytes(400_000)), near.close()))
    return read_all(far), far.getsockopt(SOL_SOCKET, socket.SO_RCVBUF)


@probe
def full_buffers_stop_the_sender():
    near, far = connected()
    return fill(near)


@probe
def writes_are_joined():
    near, far = connected()
    near.sendall(b"one"), near.sendall(b"two"), near.close()
    wait_for(far, select.POLLRDHUP)
    return far.recv(100)


@probe
def timeouts_of_the_kernel():
    near, far = connected()
    for option in (socket.SO_RCVTIMEO, socket.SO_SNDTIMEO):
        near.setsockopt(SOL_SOCKET, option, struct.pack("ll", 0, 20_000))
    return outcome(near.recv, 1), 0 < near.send(bytes(30_000_000)) < 30_000_000


@probe
def nonblocking_by_fcntl():
    ends = (*socket.socketpair(), *connected(), socket.create_server(HERE))
    for end in ends:
        fcntl.fcntl(end, fcntl.F_SETFL, fcntl.fcntl(end, fcntl.F_GETFL) | os.O_NONBLOCK)
    return [outcome(end.recv, 1) for end in ends[:-1]], outcome(ends[-1].accept)


@probe
def user_timeout_with_a_closed_window():
    near, far = connected()
    near.setsockopt(IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 100)
    return outcome(near.sendall, bytes(30_000_000))


@probe
def values_of_options():
    sock = socket.socket()
    names = socket.TCP_KEEPIDLE, socket.TCP_KEEPCNT, socket.TCP_USER_TIMEOUT, socket.TCP_NODELAY
    wrong = [outcome(sock.setsockopt, IPPROTO_TCP, name, -1) for name in names[:-1]]
    for name in names:
        sock.setsockopt(IPPROTO_TCP, name, 1)
    facts = [sock.getsockopt(SOL_SOCKET, name) for name in (socket.SO_TYPE, socket.SO_DOMAIN, socket.SO_PROTOCOL)]
    unknown = outcome(sock.setsockopt, SOL_SOCKET, 9_999, 1)
    unix = outcome(socket.socketpair()[0].setsockopt, IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return wrong, [sock.getsockopt(IPPROTO_TCP, name) for name in names], facts, unknown, unix


@probe
def options_of_tcp_are_set_to_what_they_are():
    names = socket.TCP_DEFER_ACCEPT, socket.TCP_LINGER2, socket.TCP_SYNCNT, socket.TCP_WINDOW_CLAMP
    others = socket.TCP_CORK, socket.TCP_MAXSEG, socket.TCP_QUICKACK
    near, _far = connected()
    for name in (*names, *others):
        near.setsockopt(IPPROTO_TCP, name, near.getsockopt(IPPROTO_TCP, name))
    # The other two defaults are settings of the machine.
    return [socket.socket().getsockopt(IPPROTO_TCP, name) for name in names[::3]]


@probe
def options_of_another_protocol():
    return [
        outcome(socket.socket().setsockopt, socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1),
        outcome(socket.socket(type=socket.SOCK_DGRAM).setsockopt, IPPROTO_TCP, socket.TCP_NODELAY, 1),
    ]


@limit("Any other option is refused")
def an_option_that_is_not_simulated():
    return outcome(socket.socket().setsockopt, SOL_SOCKET, socket.SO_RCVLOWAT, 10)


@probe
def linger_of_zero_resets():
    near, far = connected()
    abort(far)
    return outcome(near.recv, 1), outcome(near.shutdown, socket.SHUT_RDWR), outcome(near.getpeername)


@probe
def linger_waits():
    near, far = connected()
    fill(near)
    near.setsockopt(SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 1))
    start = time.monotonic()
    near.close()
    return time.monotonic() - start > 0.9


@probe
def close_with_unread_data_resets():
    near, far = connected()
    near.sendall(b"x"), wait_for(far, select.POLLIN), far.close()
    return outcome(near.recv, 1)


@probe
def write_after_the_other_side_has_closed():
    near, far = connected()
    far.close(), wait_for(near, select.POLLIN)
    first = near.send(b"x")
    wait_for(near, select.POLLHUP)
    return first, outcome(near.recv, 1), outcome(near.send, b"x"), outcome(near.recv, 1)


@probe
def half_close():
    near, far = connected()
    near.sendall(b"ask"), near.shutdown(socket.SHUT_WR)
    return read_all(far), far.send(b"!"), near.recv(9), outcome(near.send, b"x")


@probe
def backlog():
    server = socket.create_server(HERE, backlog=2)
    accepted = [socket.create_connection(server.getsockname()) for _ in range(3)]
    return len(accepted), outcome(socket.create_connection, server.getsockname(), 0.05)


@probe
def closed_port_refuses():
    bound = socket.socket()
    bound.bind(HERE)
    return outcome(socket.create_connection, bound.getsockname())


def connect_again(sock, address, *, reads_error=False):
    """Wait for the end of an attempt to connect, and return the result of another call."""
    wait_for(sock, select.POLLOUT)
    error = sock.getsockopt(SOL_SOCKET, socket.SO_ERROR) if reads_error else None
    return error, outcome(sock.connect, address)


@probe
def a_second_connect_tells_how_the_first_ended():
    results = []
    for timeout, reads_error in ((0, False), (0, True), (60, False), (None, False)):
        server, sock = socket.socket(), socket.socket()
        server.bind(HERE), sock.settimeout(timeout)
        address = server.getsockname()
        results += [outcome(sock.connect, address), connect_again(sock, address, reads_error=reads_error)]
        server.listen()
        results += [outcome(sock.connect, address), connect_again(sock, address, reads_error=reads_error)]
        results += [outcome(sock.connect, address), os.get_blocking(sock.fileno()), sock.get_inheritable()]
        far = server.accept()[0]
        results.append((sock.send(b"x"), far.recv(1)))
        abort(far), wait_for(sock, select.POLLIN)
        results.append(outcome(sock.connect, address))
    return results


@probe
def a_second_connect_while_the_first_times_out():
    server, sock = socket.create_server(HERE, backlog=0), socket.socket()
    address = server.getsockname()
    _fills_the_backlog = socket.create_connection(address)
    sock.setblocking(False), sock.setsockopt(IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 1_000)
    return outcome(sock.connect, address), outcome(sock.connect, address), connect_again(sock, address)


@probe
def ports_in_use():
    server, (near, far) = socket.create_server(HERE), connected()
    return outcome(socket.create_server, server.getsockname()), outcome(socket.socket().bind, near.getsockname())


@probe
def time_wait_needs_reuseaddr():
    near, far = connected()
    address = far.getsockname()
    far.close(), near.recv(1), near.close()
    return outcome(socket.socket().bind, address), socket.create_server(address).getsockname() == address


@probe
def epoll_reports_the_end_of_the_stream():
    near, far = connected()
    poll = select.epoll()
    poll.register(near, select.EPOLLIN | select.EPOLLRDHUP)
    far.shutdown(socket.SHUT_WR)
    return poll.poll()[0][1]


@probe
def edge_triggered_reading():
    counts = []
    for near, far in (connected(), socket.socketpair()):
        poll = select.epoll()
        poll.register(near, select.EPOLLIN | select.EPOLLET)
        for act in (lambda: far.send(b"1234"), lambda: far.send(b"5"), lambda: far.shutdown(socket.SHUT_WR)):
            act()
            counts += len(poll.poll()), len(near.recv(1)), len(poll.poll(0))
    return counts


@probe
def edge_triggered_writing():
    near, far = connected()
    poll = select.epoll()
    poll.register(near, select.EPOLLOUT | select.EPOLLET)
    counts = len(poll.poll()), len(poll.poll(0))
    fill(near), in_thread(read_all, far)
    return counts, len(poll.poll())


@probe
def close_does_not_wake_a_reader():
    near, far = connected()
    far.send(b"x")
    reader = in_thread(outcome, near.recv, 2, socket.MSG_WAITALL)
    while select.select([near], [], [], 0.01)[0]:  # until the reader has taken the first byte
        time.sleep(0.001)
    near.close(), reader.join(0.02)
    return reader.is_alive()


@probe
def shutdown_wakes_accept():
    server, results = socket.create_server(HERE), []
    thread = in_thread(lambda: results.append(outcome(server.accept)))
    time.sleep(0.01), server.shutdown(socket.SHUT_RDWR), thread.join()
    return results


@probe
def sendfile():
    near, far = connected()
    with open("sent", "w+b") as file:
        file.write(b"abc"), file.seek(0), near.sendfile(file)
    return far.recv(3, socket.MSG_WAITALL)


@probe
def waitall_does_not_wait_with_a_timeout():
    near, far = connected()
    far.settimeout(5), near.send(b"ab")
    return outcome(far.recv, 3, socket.MSG_WAITALL)


@limit("Acknowledgements are never delayed")
def small_writes_wait_for_an_acknowledgement():
    near, far = connected()
    in_thread(lambda: [far.send(b"k") for _ in iter(lambda: far.recv(2, socket.MSG_WAITALL), b"")])
    start = time.monotonic()
    for _ in range(10):
        near.send(b"1"), near.send(b"2"), near.recv(1)
    return time.monotonic() - start > 0.03


@limit("limits are not enforced")
def descriptors_run_out():
    resource.setrlimit(resource.RLIMIT_NOFILE, (64, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    return outcome(lambda: len([socket.socket() for _ in range(100)]))


@limit("There is no ICMP")
def datagram_to_a_closed_port():
    closed, sock = udp_port(), udp_port()
    sock.connect(closed.getsockname()), closed.close(), sock.settimeout(60), sock.send(b"x")
    return outcome(sock.recv, 1)


@probe
def datagrams_overflow_the_buffer():
    near, far = udp_port(), udp_port()
    far.setsockopt(SOL_SOCKET, socket.SO_RCVBUF, 4_096), far.setblocking(False)
    for _ in range(50):
        near.sendto(bytes(1_000), far.getsockname())
    wait_for(far, select.POLLIN)
    return len(list(iter(lambda: outcome(far.recv, 1_000), "EAGAIN"))) < 50


@probe
def ipv6_only_shares_its_port_with_ipv4():
    def knock(server):
        return [
            outcome(lambda host=host: bool(socket.create_connection((host, server.getsockname()[1]))))
            for host in ("::1", HERE[0])
        ]

    only = socket.create_server(("::1", 0), family=socket.AF_INET6)
    alone, beside = knock(only), socket.create_server((HERE[0], only.getsockname()[1]))
    client = socket.socket(socket.AF_INET6)
    client.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
    mapped = f"::ffff:{HERE[0]}", beside.getsockname()[1]
    return (
        alone,
        knock(only),
        only.accept()[1][0],
        outcome(client.bind, (mapped[0], 0)),
        outcome(client.connect, mapped),
    )


@probe
def multicast_needs_a_membership():
    group, loopback = "239.1.2.3", socket.inet_aton(HERE[0])
    near, far = udp_port(), socket.socket(type=socket.SOCK_DGRAM)
    far.bind((group, 0)), near.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, loopback)

    def change(option, address=group):
        return outcome(far.setsockopt, socket.IPPROTO_IP, option, socket.inet_aton(address) + loopback)

    near.sendto(b"before", far.getsockname())
    time.sleep(0.05)
    results = [change(socket.IP_DROP_MEMBERSHIP), change(socket.IP_ADD_MEMBERSHIP), change(socket.IP_ADD_MEMBERSHIP)]
    near.sendto(b"after", far.getsockname())
    foreign = outcome(near.setsockopt, socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton("203.0.113.77"))
    return results, far.recv(9), change(socket.IP_ADD_MEMBERSHIP, "10.0.0.1"), foreign


@probe
def a_datagram_to_the_wildcard_stays_on_this_machine():
    near, far = udp_port(), udp_port()
    return near.sendto(b"x", ("0.0.0.0", far.getsockname()[1])), far.recv(9)


def curious_port(family=socket.AF_INET, host="127.0.0.1"):
    """Return a UDP socket that asks for all control messages."""
    sock = socket.socket(family, socket.SOCK_DGRAM)
    for option in (IP_PKTINFO, socket.IP_RECVTOS, IP_RECVTTL):
        sock.setsockopt(IPPROTO_IP, option, 1)
    if family == socket.AF_INET6:
        sock.setsockopt(IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        for option in (socket.IPV6_RECVPKTINFO, socket.IPV6_RECVTCLASS, socket.IPV6_RECVHOPLIMIT):
            sock.setsockopt(IPPROTO_IPV6, option, 1)
    sock.bind((host, 0))
    return sock


def exchange(near, far, *control, host=None):
    """Send a datagram with these control messages. Return the error, or the receiver's control messages and sender."""
    own_host, port = far.getsockname()[:2]
    sent = outcome(near.sendmsg, [b"x"], control, 0, (host or own_host, port))
    if sent != 1:
        return sent
    _, received, flags, sender = far.recvmsg(1, 256)
    return received, flags, sender[0]


def number_message(level, kind, value, layout="i"):
    return level, kind, struct.pack(layout, value)


def source_message(host, interface=0):
    if ":" in host:
        return (
            IPPROTO_IPV6,
            socket.IPV6_PKTINFO,
            struct.pack("16si", socket.inet_pton(socket.AF_INET6, host), interface),
        )
    return IPPROTO_IP, IP_PKTINFO, struct.pack("i4s4x", interface, socket.inet_aton(host))


@probe
def control_messages_report_the_header():
    near, far = udp_port(), curious_port(host="127.0.0.5")
    near.setsockopt(IPPROTO_IP, socket.IP_TOS, 0x12), near.setsockopt(IPPROTO_IP, socket.IP_TTL, 9)
    overrides = number_message(IPPROTO_IP, socket.IP_TOS, 1, "B"), number_message(IPPROTO_IP, socket.IP_TTL, 200)
    of_other_version = number_message(IPPROTO_IPV6, socket.IPV6_TCLASS, 3)
    return exchange(near, far, *overrides), exchange(near, far, of_other_version), exchange(far, near)


@probe
def control_messages_choose_the_source():
    near, far = udp_port(), udp_port()
    sources = ("127.0.0.9", 0), ("127.0.0.9", 1), ("0.0.0.0", 1), ("203.0.113.77", 0), ("0.0.0.0", 99_999)
    return [exchange(near, far, source_message(*source)) for source in sources]


@probe
def control_messages_are_validated():
    near, far = udp_port(), udp_port()
    malformed = (
        number_message(IPPROTO_IP, socket.IP_TOS, 256),
        number_message(IPPROTO_IP, socket.IP_TTL, 0),
        number_message(IPPROTO_IP, socket.IP_TTL, 1, "B"),
        number_message(IPPROTO_IP, IP_PKTINFO, 0),
        number_message(IPPROTO_UDP, UDP_SEGMENT, 100),
    )
    return [exchange(near, far, message) for message in malformed]


@probe
def control_messages_are_cut_to_the_buffer():
    near, far = udp_port(), curious_port()
    near.setsockopt(IPPROTO_IP, socket.IP_TTL, 9), near.sendto(b"x", far.getsockname())
    results = [far.recvmsg(1, size, socket.MSG_PEEK)[1:3] for size in (0, 15, 16, 20, 28, 32, 48, 72)]
    # Built with a glibc before 2.36, Python drops a later message whose padding does not fit. So compare only the flags.
    results += [far.recvmsg(1, size, socket.MSG_PEEK)[2] for size in (50, 73)]
    return results, far.recvmsg_into([bytearray(1)], 256)[:3]


@probe
def control_messages_of_a_multicast():
    near, far = socket.socket(type=socket.SOCK_DGRAM), curious_port(host="239.1.2.4")
    far.setsockopt(IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton("239.1.2.4") + socket.inet_aton(HERE[0]))
    return exchange(near, far, source_message(HERE[0], 1))


@probe
def control_messages_of_ipv6():
    near, far, mapped = curious_port(socket.AF_INET6, "::1"), curious_port(socket.AF_INET6, "::1"), "::ffff:127.0.0.1"
    near.setsockopt(IPPROTO_IPV6, socket.IPV6_TCLASS, 0x12), near.setsockopt(IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS, 9)
    messages = (
        number_message(IPPROTO_IPV6, socket.IPV6_TCLASS, 2),
        number_message(IPPROTO_IPV6, socket.IPV6_HOPLIMIT, 200),
        number_message(IPPROTO_IP, socket.IP_TOS, 1),
        *[source_message(host) for host in ("::", "::1", "2001:db8::1", "::ffff:127.0.0.9", "127.0.0.9")],
    )
    near4, far4 = curious_port(socket.AF_INET6, mapped), curious_port(socket.AF_INET6, mapped)
    near4.setsockopt(IPPROTO_IP, socket.IP_TTL, 9)
    return [(exchange(near, far, message), exchange(near4, far4, message)) for message in messages]


@probe
def one_call_sends_several_datagrams():
    near, far = udp_port(), udp_port()
    near.connect(far.getsockname()), near.setsockopt(IPPROTO_UDP, UDP_SEGMENT, 3)
    counts = near.send(b"abcdefg"), near.sendmsg([b"abc", b"de"], [number_message(IPPROTO_UDP, UDP_SEGMENT, 4, "H")])
    return counts, [far.recv(9) for _ in range(5)], outcome(near.send, bytes(3_000))


@probe
def values_of_ipv6_and_udp_options():
    options = (
        *[(IPPROTO_IP, option) for option in (socket.IP_TOS, IP_MTU_DISCOVER, socket.IP_MULTICAST_TTL)],
        *[(IPPROTO_IPV6, option) for option in (socket.IPV6_TCLASS, IPV6_MTU_DISCOVER)],
        (IPPROTO_UDP, UDP_SEGMENT),
    )
    sock = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
    results = [
        (outcome(sock.setsockopt, *option, value), sock.getsockopt(*option))
        for option in options
        for value in (2, -1, 6, 256)
    ]
    return results, [outcome(each.setsockopt, IPPROTO_UDP, UDP_GRO, 1) for each in (sock, socket.socket())]


@probe
def ipv6_datagrams_that_may_not_be_fragmented():
    results = []
    for option, value in ((IPV6_DONTFRAG, 1), *[(IPV6_MTU_DISCOVER, mode) for mode in range(6)]):
        sock = curious_port(socket.AF_INET6, "::1")
        sock.setsockopt(IPPROTO_IPV6, option, value)
        results.append([outcome(sock.sendto, bytes(size), sock.getsockname()) for size in (65_488, 65_489)])
    return results


@limit("urgent data is refused")
def urgent_data():
    near, _far = connected()
    return outcome(near.send, b"x", socket.MSG_OOB)


@probe
def names_ignore_case():
    return socket.gethostbyname("LocalHost")


@probe
def alarm_interrupts_recv():
    def ring(*_):
        raise TimeoutError

    near, far = connected()
    signal.signal(signal.SIGALRM, ring)
    return outcome(lambda: (signal.setitimer(signal.ITIMER_REAL, 0.01), near.recv(1)))


@probe
def signal_reaches_asyncio():
    import asyncio

    async def wait():
        stop = asyncio.Event()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
        in_thread(os.kill, os.getpid(), signal.SIGTERM)
        return await stop.wait()

    return asyncio.run(wait())


@probe
def threads_meet():
    barrier, condition, local, seen = threading.Barrier(3), threading.Condition(), threading.local(), []
    local.value = 1

    def work():
        barrier.wait()
        with condition:
            seen.append(hasattr(local, "value")), condition.notify()

    in_thread(work), in_thread(work), barrier.wait()
    with condition:
        return condition.wait_for(lambda: len(seen) == 2), condition.wait(0.01), seen


@probe
def time_passes_while_computing():
    start = time.perf_counter()
    sum(range(100_000))
    return time.perf_counter() > start


@probe
def process_time_stops_in_a_sleep():
    start = time.process_time()
    time.sleep(0.2)
    return time.process_time() - start < 0.1


@probe
def a_sleep_is_never_short():
    def slept():
        start = time.time()
        time.sleep(0.01)
        return time.time() - start

    return min(slept() for _ in range(5)) >= 0.01


@probe
def time_stamps_are_distinct():
    return len({time.monotonic_ns() for _ in range(5)})


@probe
def a_loop_on_the_clock_lets_a_thread_run():
    done, end = [], time.monotonic() + 60
    in_thread(lambda: (time.sleep(0.01), done.append(1)))
    while not done and time.monotonic() < end:
        pass
    return done


@probe
def an_event_loop_reaches_its_deadline():
    import asyncio

    async def wait():
        loop = asyncio.get_running_loop()
        end = loop.time() + 0.01
        while loop.time() < end:
            await asyncio.sleep(end - loop.time())
        return True

    return asyncio.run(wait())


@limit("C code reads the real clock")
def c_code_reads_the_same_clock():
    import ctypes

    return abs(ctypes.CDLL(None).time(None) - time.time()) < 60


@probe
def time_zone_changes_at_run_time():
    import datetime

    os.environ["TZ"] = "EST5"
    time.tzset()
    return time.localtime(0).tm_hour, round((datetime.datetime.now().timestamp() - time.time()) / 3_600)


@limit("runs every 1,000 waits")
def allocations_start_the_garbage_collector():
    class Cycle: ...

    cycle = Cycle()
    cycle.itself, reference = cycle, weakref.ref(cycle)
    del cycle
    kept = [[] for _ in range(200_000)]
    return reference() is None, gc.isenabled()


@probe
def appends_of_two_descriptors():
    first, second = (os.open("f", os.O_WRONLY | os.O_CREAT | os.O_APPEND) for _ in range(2))
    os.write(first, b"1"), os.write(second, b"2"), os.write(first, b"3")
    return os.read(os.open("f", os.O_RDONLY), 9)


@probe
def a_file_lock_waits_for_its_holder():
    first, second = (os.open("f", os.O_WRONLY | os.O_CREAT) for _ in range(2))
    fcntl.flock(first, fcntl.LOCK_EX)
    refused = outcome(fcntl.flock, second, fcntl.LOCK_EX | fcntl.LOCK_NB)
    in_thread(lambda: (time.sleep(0.01), os.close(first)))
    return refused, fcntl.flock(second, fcntl.LOCK_EX)


@probe
def sync_of_what_is_no_file():
    return outcome(os.fsync, os.pipe()[1]), outcome(os.fdatasync, socket.socket()), outcome(os.fsync, 777)


@probe
def errors_of_file_calls():
    """The simulated disk looks at each of these calls first."""
    os.mkdir("d")
    reading = os.open("f", os.O_RDONLY | os.O_CREAT)
    return [
        *(outcome(os.open, name, os.O_CREAT | os.O_TRUNC) for name in ("d", "f/x", "no/x", "x" * 300)),
        *(outcome(os.rename, "f", "d"), outcome(os.rmdir, "f"), outcome(os.link, "f", "d"), outcome(os.remove, "no")),
        *(outcome(os.write, reading, b"x"), outcome(os.truncate, "f", -1), outcome(os.truncate, "d", 0)),
    ]


@probe
def a_removed_file_has_no_link():
    descriptor = os.open("f", os.O_RDWR | os.O_CREAT | os.O_SYNC)
    os.write(descriptor, b"1"), os.remove("f"), os.write(descriptor, b"2"), os.fsync(descriptor)
    return os.fstat(descriptor).st_nlink, os.pread(descriptor, 9, 0)


@limit("`shutil.rmtree.avoids_symlink_attacks` is false")
def a_tree_is_removed_by_descriptors():
    import shutil

    return shutil.rmtree.avoids_symlink_attacks


def main():
    print(repr(PROBES[sys.argv[1]]()), flush=True)


if __name__ == "__main__":
    main()
    os._exit(0)
