"""Programs that talk to each other: asyncio, blocking sockets, HTTP."""

import asyncio
import errno
import http.server
import logging
import os
import select
import socket
import ssl
import threading
import time
import urllib.error
import urllib.request
from pathlib import Path

logging.basicConfig(level=logging.INFO)
log = logging.getLogger("talking")
PEERS = os.environ.get("PEERS", "").split(",")


async def echo():
    """The first peer answers; the others ask every second."""
    if os.environ["PEER"] == PEERS[0]:

        async def answer(reader, writer):
            while line := await reader.readline():
                writer.write(line.upper())
                await writer.drain()
            writer.close()

        server = await asyncio.start_server(answer, "0.0.0.0", 7000)
        async with server:
            await server.serve_forever()
    for number in range(1000):
        try:
            reader, writer = await asyncio.open_connection(PEERS[0], 7000)
            while True:
                writer.write(f"hello {number}\n".encode())
                answer = await asyncio.wait_for(reader.readline(), 3)
                if not answer:
                    raise ConnectionError("closed")
                print(answer.decode().strip(), round(time.time() % 100, 3))
                await asyncio.sleep(1)
        except (OSError, TimeoutError) as error:
            print(type(error).__name__, error)
            await asyncio.sleep(1)


def http_requests():
    """A threading HTTP server and `urllib`, both blocking."""
    if os.environ["PEER"] == PEERS[0]:

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                body = f"{self.path} for {self.client_address[0]}".encode()
                self.send_response(200)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

        http.server.ThreadingHTTPServer(("", 8000), Handler).serve_forever()
    time.sleep(0.1)
    for path in "one", "two":
        with urllib.request.urlopen(f"http://{PEERS[0]}:8000/{path}") as answer:
            print(answer.status, answer.read().decode())


CERTIFICATE = Path(__file__).parent / "certificate.pem"


def secure_requests():
    """Blocking HTTPS on both sides."""
    if os.environ["PEER"] == PEERS[0]:
        server = http.server.ThreadingHTTPServer(("", 8443), http.server.SimpleHTTPRequestHandler)
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(CERTIFICATE)
        server.socket = context.wrap_socket(server.socket, server_side=True)
        server.serve_forever()
    time.sleep(0.1)
    for trusted in (CERTIFICATE, None):
        context = ssl.create_default_context(cafile=trusted)
        try:
            with urllib.request.urlopen(f"https://{PEERS[0]}:8443/", context=context, timeout=3) as answer:
                print(answer.status, len(answer.read()) > 100)
        except urllib.error.URLError as error:
            print(type(error.reason).__name__)


def secure_selects():
    """TLS on a socket that does not block: `select` tells when to go on."""
    if os.environ["PEER"] == PEERS[0]:

        def repeat(call, *arguments):
            while True:
                try:
                    return call(*arguments)
                except ssl.SSLWantReadError:
                    select.select([own], [], [])
                except ssl.SSLWantWriteError:
                    select.select([], [own], [])

        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(CERTIFICATE)
        accepted, _ = socket.create_server(("", 8443)).accept()
        accepted.setblocking(False)
        own = context.wrap_socket(accepted, server_side=True, do_handshake_on_connect=False)
        repeat(own.do_handshake)
        select.select([own], [], [])
        answer = memoryview(repeat(own.recv, 10) * 300_000)
        while answer:
            answer = answer[repeat(own.send, answer) :]
        select.select([own], [], [])
        return
    time.sleep(0.1)
    context = ssl.create_default_context(cafile=CERTIFICATE)
    with context.wrap_socket(socket.create_connection((PEERS[0], 8443)), server_hostname=PEERS[0]) as own:
        own.sendall(b"abc")
        print(own.makefile("rb").read(900_000) == b"abc" * 300_000)


async def secure_streams():
    """TLS over asyncio: a text there and back."""
    if os.environ["PEER"] == PEERS[0]:

        async def answer(reader, writer):
            writer.write((await reader.readexactly(300_000))[::-1])
            writer.close()

        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(CERTIFICATE)
        async with await asyncio.start_server(answer, "0.0.0.0", 8443, ssl=context) as server:
            await server.serve_forever()
    await asyncio.sleep(0.1)
    context = ssl.create_default_context(cafile=CERTIFICATE)
    reader, writer = await asyncio.open_connection(PEERS[0], 8443, ssl=context)
    text = bytes(range(250)) * 1200
    writer.write(text)
    print(await reader.read() == text[::-1])


def datagrams():
    """Blocking UDP: a timeout, an answer, a connected socket."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as own:
        if os.environ["PEER"] == PEERS[0]:
            own.bind(("", 5000))
            while True:
                data, sender = own.recvfrom(100)
                own.sendto(data + socket.gethostbyaddr(sender[0])[0].encode(), sender)
        own.settimeout(0.5)
        try:
            own.recv(100)
        except TimeoutError as error:
            print(error, round(time.time() % 100, 3))
        own.connect((PEERS[0], 5000))
        own.send(b"I am ")
        print(own.recv(100), own.getpeername() == (socket.gethostbyname(PEERS[0]), 5000))


def descriptors():
    """Pipes, pairs, `select`, `poll`, duplicates and files over descriptors."""
    reading, writing = os.pipe()
    print(select.select([reading], [writing], [], 1) == ([], [writing], []))
    with os.fdopen(writing, "w") as file:
        file.write("two\nlines")
    with open(reading) as file:
        print(file.read().split())
    first, second = socket.socketpair()
    second.setblocking(False)
    try:
        second.recv(1)
    except BlockingIOError:
        print("nothing yet")
    copy = first.dup()
    first.close()
    threading.Timer(2, copy.sendall, [b"x"]).start()
    poll = select.poll()
    poll.register(second, select.POLLIN)
    print(poll.poll(1000), len(poll.poll()), round(time.time() % 100, 3), os.read(second.fileno(), 10))
    copy.close()
    print(second.recv(1))


async def unix_sockets():
    """A server of the Unix domain, and a client that comes before and after it."""
    try:
        await asyncio.open_unix_connection("service")
    except FileNotFoundError as error:
        print(error.strerror)

    async def answer(reader, writer):
        writer.write((await reader.readline())[::-1])
        writer.close()

    async with await asyncio.start_unix_server(answer, "service"):
        reader, writer = await asyncio.open_unix_connection("service")
        writer.write(b"abc\n")
        print(await reader.read(), writer.get_extra_info("peername"), Path("service").is_socket())


def discovery():
    """Each program calls all others, once by multicast and once by broadcast, and prints who calls."""
    group, port = "224.0.0.251", 5007
    mine = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    mine.bind(("", port))
    mine.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(group) + bytes(4))
    mine.settimeout(3)
    time.sleep(1)
    mine.sendto(os.environ["PEER"].encode(), (group, port))
    try:
        mine.sendto(b"", ("<broadcast>", port))
    except PermissionError:
        mine.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
    mine.sendto(os.environ["PEER"].upper().encode(), ("<broadcast>", port))
    calls = []
    while len(calls) < 2 * len(PEERS):
        data, (address, _) = mine.recvfrom(100)
        assert socket.gethostbyaddr(address)[0] == data.decode().lower()
        calls.append(data.decode())
    print(*sorted(calls))


async def ipv6():
    """The first program listens on all IPv6 addresses; the other one connects by name, and by an IPv6 socket."""
    if os.environ["PEER"] == PEERS[0]:

        async def answer(reader, writer):
            writer.write(writer.get_extra_info("peername")[0].encode())
            writer.close()

        both = socket.socket(socket.AF_INET6)
        both.bind(("::", 7000))
        only = await asyncio.start_server(answer, "::", 7001)  # asyncio sets IPV6_V6ONLY
        async with only, await asyncio.start_server(answer, sock=both) as server:
            reader, _ = await asyncio.open_connection("::1", 7000)
            print((await reader.read()).decode())
            await server.serve_forever()
    await asyncio.sleep(1)
    for family in socket.AF_UNSPEC, socket.AF_INET6:
        reader, writer = await asyncio.open_connection(PEERS[0], 7000, family=family)
        own = socket.gethostbyname(os.environ["PEER"])
        print((await reader.read()).decode() == f"::ffff:{own}", len(writer.get_extra_info("sockname")))
    print(socket.socket().connect_ex((PEERS[0], 7001)) == errno.ECONNREFUSED)


def remote_calls():
    import xmlrpc.client
    import xmlrpc.server

    first = os.environ["PEERS"].split(",")[0]
    if os.environ["PEER"] == first:
        server = xmlrpc.server.SimpleXMLRPCServer(("", 8000))
        server.register_function(pow)
        server.serve_forever()
    time.sleep(0.5)
    print(xmlrpc.client.ServerProxy(f"http://{first}:8000").pow(2, 10))
