"""Programs that notice what a real network does to a connection. The peer `a` is the server."""

import errno
import os
import socket
import sys
import threading
import time


def serve(handle):
    server = socket.create_server(("", 1))
    while True:
        threading.Thread(target=handle, args=server.accept()[:1], daemon=True).start()


def short_reads_and_writes():
    if os.environ["PEER"] == "a":
        serve(lambda sock: print(*map(len, iter(lambda: sock.recv(100_000), b""))))
    for size in (3_000, 100_000):
        with socket.create_connection(("a", 1), timeout=5) as sock:
            print(sock.send(bytes(size)))
        time.sleep(1)


def silent_server():
    if os.environ["PEER"] == "a":
        serve(lambda sock: sock.recv(1))
    sock = socket.create_connection(("a", 1))
    if "keepalive" in sys.argv:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT):
            sock.setsockopt(socket.IPPROTO_TCP, option, 2)
    if "user_timeout" in sys.argv:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 9_500)
    start = time.monotonic()
    try:
        if "send" in sys.argv:
            time.sleep(2.2)
            sock.send(b"x")
        sock.recv(1)
    except OSError as error:
        print(errno.errorcode[error.errno], round(time.monotonic() - start))


def two_connections():
    def echo(sock):
        try:
            while data := sock.recv(1):
                sock.send(data)
        except ConnectionResetError:
            print("reset")

    def ask(sock):
        try:
            sock.send(b"x")
            return sock.recv(1).decode()
        except OSError as error:
            return type(error).__name__

    if os.environ["PEER"] == "a":
        serve(echo)
    socks = [socket.create_connection(("a", 1), timeout=0.5) for _ in range(2)]
    for _ in range(2):
        time.sleep(2)
        print(*map(ask, socks))
    time.sleep(60)


def other_lookups():
    address = socket.gethostbyname("a")
    time.sleep(2)
    for look_up in (
        lambda: socket.getaddrinfo("a", 1, flags=socket.AI_NUMERICHOST),
        lambda: socket.getaddrinfo(address, "http", flags=socket.AI_NUMERICSERV),
        lambda: socket.getaddrinfo(address, "1", flags=socket.AI_NUMERICHOST | socket.AI_NUMERICSERV),
        lambda: socket.getnameinfo((address, 1), socket.NI_NUMERICHOST),
        lambda: socket.getnameinfo((address, 1), 0),
        lambda: socket.gethostbyaddr(address),
        lambda: socket.gethostbyaddr("127.0.0.1"),
    ):
        try:
            look_up()
            print("resolved")
        except OSError as error:
            print(error.strerror)


def write_and_exit():
    if os.environ["PEER"] == "a":
        serve(lambda sock: print(sum(map(len, iter(lambda: sock.recv(100_000), b"")))))
    with socket.create_connection(("a", 1)) as sock:
        time.sleep(1)
        sock.sendall(bytes(40_000))


def lookups():
    address = socket.gethostbyname("a")
    for _ in range(2):
        time.sleep(2)
        start = time.monotonic()
        for name in ("localhost", os.environ["PEER"], address):
            socket.getaddrinfo(name, 1)
        try:
            socket.getaddrinfo("a", 1)
            print("resolved", round(time.monotonic() - start))
        except socket.gaierror as error:
            print(error.errno == socket.EAI_AGAIN, round(time.monotonic() - start))
