"""A program that loses a connection after 2 seconds, and has another error later."""

import sys
import threading
import time


def lose_connection():
    raise ConnectionResetError


def main():
    threading.Timer(2, lose_connection).start()
    time.sleep(int(sys.argv[1]))
    raise {"timeout": TimeoutError, "bug": KeyError}[sys.argv[2]]
