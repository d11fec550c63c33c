"""Programs for the locks of SQLite, for pauses and for mocks."""

import _thread
import array
import errno
import fcntl
import logging
import os
import select
import signal
import socket
import sqlite3
import termios
import threading
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from unittest import mock


def meets_a_writer(path, mode, statements):
    """Tell whether the last statement waits for a writer. That holds its lock for a second."""
    one, other = (sqlite3.connect(path, timeout=600, isolation_level=None, check_same_thread=False) for _ in range(2))
    with closing(one), closing(other):
        one.executescript(
            f"pragma journal_mode = {mode}; create table jobs (id); insert into jobs values (1), (2), (3)"
        )
        other.execute("begin immediate")
        writer = threading.Timer(1, other.execute, ["rollback"])
        writer.start()
        try:
            _open_cursors = [one.execute(statement) for statement in statements]
        except sqlite3.OperationalError:
            return False
        finally:
            writer.cancel()
            writer.join()
        return True


def meets_writers():
    write, read = "delete from jobs", "select * from jobs"
    for mode, statements, waits in (
        ("wal", ["begin", write], True),
        ("wal", ["begin", read, write], False),
        ("delete", ["begin", read, write], False),
        ("wal", [read, write], False),
        ("delete", ["pragma journal_mode = wal"], False),
        ("wal", ["pragma busy_timeout = 0", write], False),
        ("wal", ["pragma busy_timeout = 100", write], False),
        ("delete", ["pragma busy_timeout = 5000", write], True),
    ):
        assert meets_a_writer("db", mode, statements) == waits, (mode, statements)
        os.remove("db")
    print("done")


def _two_connections():
    """Peer `b` answers at 2 s on the second connection, and then twice on the first."""
    if socket.gethostname() == "b":
        server = socket.create_server(("", 8000))
        first, second = server.accept()[0], server.accept()[0]
        time.sleep(1.5)
        for connection in (second, first, first):
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection.sendall(b"x")
            time.sleep(0.1)
        time.sleep(100)
    time.sleep(0.5)
    return [socket.create_connection(("b", 8000), timeout=3) for _ in range(2)]


def waits_for_a_reply():
    first, _second = _two_connections()
    threading.Timer(1, int).start()  # it expires before the reply arrives
    try:
        print(first.recv(2).decode())
    except TimeoutError:
        print("timed out")


def polls_two_replies():
    descriptors = [connection.detach() for connection in _two_connections()]
    poll = select.epoll()
    for descriptor in descriptors:
        poll.register(descriptor, select.EPOLLIN)
    print([descriptors.index(descriptor) for descriptor, _ in poll.poll()])


OF_LOG_RECORDS = ("threading.current_thread", "threading.get_ident", "time.time", "time.time_ns", "os.getpid")
OTHERS = (
    *("threading.enumerate", "time.monotonic", "time.sleep", "json.dumps", "json.loads", "socket.socket"),
    *("os.stat", "os.lstat", "os.getcwd", "os.readlink", "os.path.exists", "os.path.join", "os.path.abspath"),
    *("builtins.open", "builtins.print", "builtins.max", "logging.Logger.info", "logging.getLogger", "sys.exit"),
)


@contextmanager
def never_called(*names):
    with ExitStack() as stack:
        mocks = [stack.enter_context(mock.patch(name)) for name in names]
        yield
    called = [name for name, made in zip(names, mocks, strict=True) if made.called]
    assert not called, called


def works_with_mocks():
    sleep, show, open_file, logger = time.sleep, print, open, logging.getLogger("app")
    with never_called(*OTHERS):
        logger.warning("logged")
        with never_called(*OF_LOG_RECORDS):
            for _ in range(3):
                with open_file("file", "w") as file, suppress(FileExistsError):
                    file.write("x")
                    os.mkdir("folder")
                sleep(0.5)
            show('{"kind": "Printed"}')
    print("done")


def peeks_at_a_socket_pair():
    sender, receiver = socket.socketpair()
    with sender, receiver:
        sender.sendall(b"abc")
        print(receiver.recv(2, socket.MSG_PEEK).decode(), receiver.recv(3).decode())


def binds_an_abstract_name():
    name = b"\0like_linux"
    with socket.socket(socket.AF_UNIX) as server, socket.socket(socket.AF_UNIX) as client:
        server.bind(name)
        server.listen()
        client.connect(name)
        server.accept()[0].close()
        print(server.getsockname() == client.getpeername() == name)
        with socket.socket(socket.AF_UNIX) as rival:
            try:
                rival.bind(name)
            except OSError as error:
                print(errno.errorcode[error.errno])
    with socket.socket(socket.AF_UNIX) as late:
        print(errno.errorcode[late.connect_ex(name)])
        late.bind(name)
        print("bound")


def counts_unread_bytes():
    with socket.create_server(("127.0.0.1", 0)) as server:
        tcp_pair = socket.create_connection(server.getsockname()), server.accept()[0]
    for sender, receiver in (socket.socketpair(), tcp_pair):
        with sender, receiver:
            sender.sendall(b"abc")
            select.select([receiver], [], [])
            count = array.array("i", [0])
            result = fcntl.ioctl(receiver, termios.FIONREAD, count)
            print(result, count[0], fcntl.ioctl(receiver, termios.FIONREAD, bytes(4)) == bytes(count))


def sends_past_the_deadline():
    sender, receiver = socket.socketpair()
    with sender, receiver:
        sender.settimeout(1)

        def read_late(*_):
            time.sleep(2)
            receiver.recv(1 << 20)

        signal.signal(signal.SIGALRM, read_late)
        signal.setitimer(signal.ITIMER_REAL, 0.5)
        try:
            sender.sendall(bytes(1 << 22))
        except OSError as error:
            print(type(error).__name__)


def interrupts_the_main_thread():
    signal.signal(signal.SIGUSR1, lambda *_: print("handled"))
    for signum in (signal.SIGUSR1, signal.SIGTERM, signal.SIGINT, 0):
        try:
            _thread.interrupt_main(signum)
            time.sleep(0.01)
        except (KeyboardInterrupt, ValueError) as error:
            print(type(error).__name__)
