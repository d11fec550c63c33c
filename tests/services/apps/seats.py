"""Sells seats over a protocol of one word for each request. `store` keeps their number, and `api` reads it and then writes it."""

import socket
from socketserver import StreamRequestHandler, ThreadingTCPServer

sold = 0


def ask(host, word):
    with socket.create_connection((host, 80), timeout=30) as connection, connection.makefile("rwb") as stream:
        stream.write(word.encode() + b"\n")
        stream.flush()
        return int(stream.readline() or fail())


def fail():
    raise ConnectionResetError


def count_up():
    global sold
    before = sold
    sold = int(before) + 1


class Handler(StreamRequestHandler):
    def handle(self):
        global sold
        match self.rfile.readline().decode().split():
            case ["SELL"]:
                ask("store", f"WRITE {ask('store', 'READ') + 1}")
            case ["WRITE", number]:
                sold = int(number)
            case ["COUNT"]:
                count_up()
            case []:
                return
        self.wfile.write(b"%d\n" % sold)


if __name__ == "__main__":
    ThreadingTCPServer.allow_reuse_address = True
    ThreadingTCPServer(("0.0.0.0", 80), Handler).serve_forever()
