"""A server whose start needs a netlink family that is not simulated. Two harmless refusals surround the first attempt.

Its first argument says what it does about the error. A second argument names a real file, which it
creates once it hangs.
"""

import os
import sys
import time
from _socket import AF_NETLINK, IPPROTO_TCP, SOCK_RAW, SOL_SOCKET, socket

SO_MARK = 36
TCP_REPAIR = 19
NETLINK_XFRM = 6


def succeeds(function, *arguments):
    try:
        function(*arguments)
    except OSError:
        return False
    return True


def connect():
    return succeeds(socket, AF_NETLINK, SOCK_RAW, NETLINK_XFRM)


def announce_hang():
    for path in sys.argv[2:]:
        open(path, "w").close()


succeeds(socket().setsockopt, SOL_SOCKET, SO_MARK, 1)
for step in range(20):
    print(f"loading part {step}", flush=True)
connect()
match sys.argv[1]:
    case "exits":
        os._exit(3)
    case "computes":
        announce_hang()
        count = 0
        while count >= 0:
            count += 1
    case "retries":
        succeeds(socket().setsockopt, IPPROTO_TCP, TCP_REPAIR, 1)
        for _ in range(30):
            connect()
        time.sleep(0.1)
        announce_hang()
        while not connect():
            time.sleep(0.1)
    case "gives_up":
        time.sleep(10**6)
