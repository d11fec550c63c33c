"""Peer `a` connects to peer `b` without blocking, and calls `connect` again to learn the result, as kafka-python does."""

import errno
import os
import select
import socket
import time


def attempts(port):
    with socket.socket() as client:
        client.setblocking(False)
        codes = [client.connect_ex(("b", port)), client.connect_ex(("b", port))]
        select.select([], [client], [])
        codes += [client.connect_ex(("b", port)), client.connect_ex(("b", port))]
        print(*[errno.errorcode.get(code, code) for code in codes])


def main():
    if os.environ["PEER"] == "b":
        with socket.create_server(("", 80)):
            time.sleep(1_000)
    time.sleep(1)
    attempts(9), attempts(80)
    time.sleep(2)  # until `b` is switched off
    attempts(80)


if __name__ == "__main__":
    main()
