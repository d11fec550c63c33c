"""Runs as a program and as an executable. The first argument names the function."""

import os
import signal
import socket
import sys
import threading
import time


def watch():
    """Report each change of the clocks, the disk and the name service, and count the starts."""
    print("start", os.path.exists("synced"), os.path.exists("unsynced"))
    signal.signal(signal.SIGTERM, lambda *_: (print("stopping"), os._exit(0)))
    synced = os.open("synced", os.O_WRONLY | os.O_CREAT)
    os.fsync(synced), os.close(os.open("unsynced", os.O_WRONLY | os.O_CREAT))
    offset, seen = time.time() - time.monotonic(), set()
    steps = {
        "sleep": lambda: time.sleep(0.25),
        "write": lambda: os.write(synced, b"x"),
        "sync": lambda: os.fsync(synced),
        "lookup": lambda: socket.getaddrinfo("b", 1, socket.AF_INET),
    }
    while True:
        for name, step in steps.items():
            began = time.monotonic()
            try:
                step()
                late = time.monotonic() - began - 0.25 * (name == "sleep")
                news = f"{name} is late" if late > 0.005 else ""
            except OSError as error:
                news = f"{name} fails with {error.errno}"
            if abs(shift := time.time() - time.monotonic() - offset) > 0.1:
                news = "the clock is ahead" if shift > 0 else "the clock is behind"
            if news and news not in seen:
                seen.add(news), print(news)


def serve():
    connection, _ = socket.create_server(("", 7000)).accept()
    try:
        while connection.send(connection.recv(1)):
            pass
    except OSError as error:
        print(type(error).__name__)


def ask():
    time.sleep(0.5)
    connection = socket.create_connection(("a", 7000), timeout=1)
    try:
        while connection.send(b"x") and connection.recv(1):
            time.sleep(0.25)
        print("closed")
    except OSError as error:
        print(type(error).__name__)


def take_turns():
    order, go = [], threading.Event()
    threads = [threading.Thread(target=lambda n=n: (go.wait(), time.sleep(0), order.append(n))) for n in range(4)]
    [thread.start() for thread in threads], go.set(), [thread.join() for thread in threads]
    print(order)


def main():
    globals()[sys.argv[1]]()


if __name__ == "__main__":
    main()
