"""Wait with timeouts of a few microseconds, and print for each call the minimum nanoseconds by which it has exceeded them."""

import ctypes
import signal
import socket
import struct
import time

LIBC = ctypes.CDLL(None)
PR_SET_TIMERSLACK = 29
SIGNALS = struct.pack("Q120x", 1 << signal.SIGUSR1 - 1)
RECEIVER, SENDER = socket.socketpair()


def timespec(microseconds):
    return ctypes.create_string_buffer(struct.pack("qq", 0, microseconds * 1_000))


def receive(microseconds):
    RECEIVER.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("qq", 0, microseconds))
    LIBC.recv(RECEIVER.fileno(), ctypes.create_string_buffer(1), 1, 0)


WAITS = {
    "sigtimedwait": lambda microseconds: LIBC.sigtimedwait(SIGNALS, None, timespec(microseconds)),
    "ppoll": lambda microseconds: LIBC.ppoll(None, 0, timespec(microseconds), None),
    "pselect": lambda microseconds: LIBC.pselect(0, None, None, None, timespec(microseconds), None),
    "recv": receive,
}

LIBC.prctl(PR_SET_TIMERSLACK, 1, 0, 0, 0)  # by default, Linux lets a real timer expire 50 microseconds late
for name, wait in WAITS.items():
    excesses_ns = []
    for microseconds in (1, 2, 5, 100) * 25:
        began_ns = time.monotonic_ns()
        wait(microseconds)
        excesses_ns.append(time.monotonic_ns() - began_ns - microseconds * 1_000)
    print(name, min(excesses_ns))
