"""A server whose start needs a netlink family that is not simulated. It does without a socket option.

Its first argument says what it does about the error. A second argument names a real file, which it
creates once it hangs.
"""

import os
import sys
import time
from _socket import AF_NETLINK, SOCK_RAW, SOL_SOCKET, socket

SO_MARK = 36
NETLINK_XFRM = 6


def succeeds(function, *arguments):
    try:
        function(*arguments)
    except OSError:
        return False
    return True


def tune():
    succeeds(socket().setsockopt, SOL_SOCKET, SO_MARK, 1)


def connect():
    return succeeds(socket, AF_NETLINK, SOCK_RAW, NETLINK_XFRM)


def announce_hang():
    for path in sys.argv[2:]:
        open(path, "w").close()


tune()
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
        for _ in range(30):
            connect()
            tune()
        time.sleep(0.1)
        announce_hang()
        while not connect():
            time.sleep(0.1)
    case "gives_up":
        time.sleep(10**6)
