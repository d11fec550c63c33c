"""The peer `b` answers on port 80. The peer `a` reaches that port on its own machine."""

import errno
import os
import socket


def serve() -> None:
    with socket.create_server(("0.0.0.0", 80)) as listener:
        while True:
            with listener.accept()[0] as connection:
                connection.sendall(connection.recv(10).upper())


def ask(address: str, port: int) -> str:
    try:
        with socket.create_connection((address, port)) as connection:
            connection.sendall(b"hi")
            return f"{connection.recv(10).decode()} {connection.getsockname()[0]} {connection.getpeername()[:2]}"
    except OSError as error:
        return errno.errorcode[error.errno]


def main() -> None:
    if os.environ["PEER"] == "b":
        serve()
    for address, port in (("127.0.0.1", 80), ("::1", 80), ("127.0.0.1", 81), ("127.0.0.1", 82)):
        print(ask(address, port))
    try:
        socket.create_server(("127.0.0.1", 80))
    except OSError as error:
        print(errno.errorcode[error.errno])


if __name__ == "__main__":
    main()
