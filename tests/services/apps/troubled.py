"""A server with an error behind each path. With the argument `recover`, it has one after each restart too."""

import logging
import os
import sqlite3
import sys
import threading
import time
import traceback
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.request import urlopen

LIBRARY = """
import logging, sys, traceback

def guarded(error, how):
    try:
        raise error
    except Exception:
        match how:
            case "log":
                logging.exception("failed")
            case "warn":
                logging.warning("failed", exc_info=True)
            case "debug":
                logging.debug("failed", exc_info=True)
            case "print":
                traceback.print_exc()
            case "write":
                sys.stderr.write(traceback.format_exc())
            case "store":
                return traceback.format_exc()
"""
library = {}
exec(compile(LIBRARY, "/site-packages/library/guard.py", "exec"), library)


def handled():
    try:
        raise LookupError
    except LookupError:
        traceback.print_exc()
    library["guarded"](BrokenPipeError(), "write")
    library["guarded"](BufferError(), "warn")
    library["guarded"](MemoryError(), "store")
    library["guarded"](SystemError(), "debug")


def offline():
    raise ConnectionError("the database is down")


class GatewayTimeoutError(Exception):
    pass


def pay():
    raise GatewayTimeoutError


def print_event():
    logger = logging.getLogger("json")
    logger.addHandler(logging.StreamHandler(sys.stdout))
    logger.addHandler(logging.StreamHandler(sys.stderr))
    logger.warning('{"kind": "Charged"}')


def give_up(error):
    try:
        raise error
    except Exception:  # noqa: BLE001  # as many a `main` does
        sys.exit(4)


def check_invariant():
    assert sys.argv == []


def recover():
    time.sleep(0.5)
    import a_module_that_does_not_exist  # noqa: F401, PLC0415


ACTIONS = {
    "": lambda: None,
    "event": lambda: logging.info({"kind": "Charged"}),
    "db": lambda: urlopen("http://db/", timeout=1).close(),
    "offline": offline,
    "pay": pay,
    "json": print_event,
    "exit": lambda: os._exit(3),
    "column": lambda: sqlite3.connect(":memory:").execute("select missing"),
    "handled": handled,
    "assert": check_invariant,
    **{how: lambda how=how: library["guarded"](RuntimeError(how), how) for how in ("log", "print", "write")},
}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        ACTIONS[self.path[1:]]()
        self.send_response(200)
        self.end_headers()


if __name__ == "__main__":
    logging.basicConfig()
    if "recover" in sys.argv and Path("started").exists():
        threading.Thread(target=recover).start()
    Path("started").touch()
    server = ThreadingHTTPServer(("0.0.0.0", 80), Handler)
    if "quit" in sys.argv:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        time.sleep(2)
        give_up(KeyError() if "bug" in sys.argv else ConnectionError())
    server.serve_forever()
