"""A store and its workers. Each worker has a bug that needs one outcome, unless `FIXED` is set. The argument names the role."""

import os
import signal
import socket
import sys
import time
from contextlib import suppress
from importlib import import_module
from socketserver import BaseRequestHandler, ThreadingTCPServer

IS_FIXED = bool(os.getenv("FIXED"))
words, leases = [], []


def ask(text):
    with socket.create_connection(("store", 80)) as connection:
        connection.sendall(text.encode())
        if not (reply := connection.recv(1_000)):
            raise ConnectionResetError
        return reply.decode().split()[1:]


class Store(BaseRequestHandler):
    def handle(self):
        reply = []
        with suppress(ConnectionError):
            match self.request.recv(1_000).decode().split():
                case ["ADD", word]:
                    words.append(word)
                case ["PUT", word] if word not in words:
                    words.append(word)
                case ["READ"]:
                    reply = words
                case ["LOCK"] if not leases or time.time() > leases[-1]:
                    leases.append(time.time() + 60)
                    reply = ["yours"]
                case ["WATCH"]:
                    self.request.sendall(b"ok")
                    time.sleep(1)
            self.request.sendall(" ".join(["ok", *reply]).encode())


def store():
    ThreadingTCPServer.allow_reuse_address = True
    ThreadingTCPServer(("", 80), Store).serve_forever()


def finish():
    if not ask("READ"):
        ask("PUT done" if IS_FIXED else "ADD done")


def checks_after_reset():
    try:
        finish()
    except ConnectionError:
        time.sleep(1)
        finish()


def trusts_its_lease():
    while not ask("LOCK"):
        time.sleep(7)
    finish()


def expects_push_in_time():
    with socket.create_connection(("store", 80), timeout=5 if IS_FIXED else 1.2) as connection, suppress(TimeoutError):
        connection.sendall(b"WATCH")
        connection.recv(2)
        connection.recv(2)
        finish()


def flushes_twice():
    def stop(*_):
        ask("PUT done" if IS_FIXED else "ADD done")
        sys.exit()

    signal.signal(signal.SIGTERM, stop)
    finish()


def ignores_sigterm():
    signal.signal(signal.SIGTERM, lambda *_: print("SIGTERM"))
    finish()


def stops_slowly():
    signal.signal(signal.SIGTERM, lambda *_: (time.sleep(50), sys.exit()))
    finish()


def gives_up():
    for _ in range(100 if IS_FIXED else 4):
        with suppress(ConnectionError):
            return finish()
        time.sleep(5)
    return None


def ignores_its_child():
    subprocess = import_module("subprocess")  # a plain import would make all roles executables
    idle = subprocess.Popen(["sleep", "999"])
    time.sleep(0.1)
    if not (pid := os.fork()):
        finish()
        os._exit(0)
    status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    assert idle.poll() is None
    if status and IS_FIXED:
        raise subprocess.CalledProcessError(status, "job")  # the restart repeats the job


def kills_its_child():
    with suppress(ConnectionError):
        return finish()
    return import_module("subprocess").run(["sh", "-c", "kill -9 $$"], check=True)


if __name__ == "__main__":
    time.sleep(1)
    globals()[sys.argv[1]]()
    time.sleep(3_600)
