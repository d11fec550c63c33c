"""Small ordinary programs over packages from PyPI. Each module of a package is imported where it is used."""

import asyncio
import logging
import os
import threading
import time

logging.basicConfig(level=logging.WARNING)
PEER = os.environ.get("PEER", "")
PEERS = os.environ.get("PEERS", "").split(",")
FIRST = PEERS[0]


async def kademlia():
    from kademlia.network import Server

    node = Server()
    await node.listen(8468)
    await asyncio.sleep(0.1 * PEERS.index(PEER))
    await node.bootstrap([(socket_address(FIRST), 8468)] if PEER != FIRST else [])
    await asyncio.sleep(5)
    if PEER == PEERS[1]:
        print("set", await node.set("key", "value"))
    await asyncio.sleep(5)
    while True:
        print("get", await node.get("key"))
        await asyncio.sleep(10)


def socket_address(peer):
    import socket

    return socket.gethostbyname(peer)


async def websockets():
    import websockets

    if PEER == FIRST:

        async def echo(connection):
            async for message in connection:
                await connection.send(message.upper())

        async with websockets.serve(echo, "0.0.0.0", 8765):
            await asyncio.Future()
    while True:
        try:
            async with websockets.connect(f"ws://{FIRST}:8765") as connection:
                for number in range(1000):
                    await connection.send(f"{PEER} {number}")
                    print(await connection.recv())
                    await asyncio.sleep(1)
        except (OSError, websockets.WebSocketException, TimeoutError) as error:
            print(type(error).__name__)
            await asyncio.sleep(1)


async def aiohttp():
    from aiohttp import ClientSession, web

    if PEER == FIRST:

        async def handle(request):
            return web.json_response({"path": request.path, "body": await request.text()})

        application = web.Application()
        application.add_routes([web.post("/{name}", handle)])
        runner = web.AppRunner(application)
        await runner.setup()
        await web.TCPSite(runner, "0.0.0.0", 8080).start()
        await asyncio.Future()
    await asyncio.sleep(0.5)
    async with ClientSession() as session:
        for number in range(5):
            async with session.post(f"http://{FIRST}:8080/{PEER}", data=f"x{number}") as answer:
                print(answer.status, await answer.json())
            await asyncio.sleep(1)


async def amqtt():
    from amqtt.broker import Broker
    from amqtt.client import MQTTClient

    if PEER == FIRST:
        broker = Broker(
            {
                "listeners": {"default": {"type": "tcp", "bind": "0.0.0.0:1883"}},
                "plugins": {"amqtt.plugins.authentication.AnonymousAuthPlugin": {"allow_anonymous": True}},
            }
        )
        await broker.start()
        await asyncio.Future()
    await asyncio.sleep(1)
    client = MQTTClient(client_id=PEER)
    await client.connect(f"mqtt://{FIRST}:1883/")
    if PEER == PEERS[1]:
        await client.subscribe([("news", 1)])
        while True:
            message = await client.deliver_message()
            print(message.topic, bytes(message.data))
    await asyncio.sleep(1)
    for number in range(5):
        await client.publish("news", f"{PEER} {number}".encode(), qos=1)
        await asyncio.sleep(0.5)
    await client.disconnect()


def pysyncobj(threaded=True):
    from pysyncobj import SyncObj, SyncObjConf, replicated

    class Counter(SyncObj):
        def __init__(self):
            others = [f"{peer}:4321" for peer in PEERS if peer != PEER]
            super().__init__(f"{PEER}:4321", others, SyncObjConf(journalFile="journal", autoTick=threaded))
            self.value = 0

        @replicated
        def add(self, amount):
            self.value += amount
            return self.value

    counter = Counter()
    end = time.monotonic() + 5
    while time.monotonic() < end:
        if threaded:
            time.sleep(0.1)
        else:
            counter.doTick(0.05)
    for _ in range(3):
        if threaded:
            try:
                print(counter.add(1, sync=True, timeout=2))
            except Exception as error:
                print(type(error).__name__)
            time.sleep(0.5)
        else:
            counter.add(1)
            for _ in range(10):
                counter.doTick(0.05)
    print("leader", counter.getStatus()["leader"], counter.value)


def pysyncobj_ticked():
    pysyncobj(threaded=False)


def twisted():
    from twisted.internet import endpoints, protocol, reactor
    from twisted.protocols.basic import LineReceiver

    class Server(LineReceiver):
        def lineReceived(self, line):
            self.sendLine(line.upper())

    class Client(LineReceiver):
        def connectionMade(self):
            self.ask()

        def ask(self):
            self.sendLine(PEER.encode())

        def lineReceived(self, line):
            print(line)
            reactor.callLater(1, self.ask)

    if PEER == FIRST:
        endpoints.serverFromString(reactor, "tcp:9000").listen(protocol.Factory.forProtocol(Server))
    else:
        reactor.callLater(
            0.5,
            lambda: endpoints.clientFromString(reactor, f"tcp:{FIRST}:9000").connect(
                protocol.Factory.forProtocol(Client)
            ),
        )
    reactor.run()


def trio():
    import trio

    async def answer(stream):
        async for data in stream:
            await stream.send_all(data.upper())

    async def main():
        if PEER == FIRST:
            await trio.serve_tcp(answer, 9001)
        await trio.sleep(0.5)
        stream = await trio.open_tcp_stream(FIRST, 9001)
        for number in range(5):
            await stream.send_all(f"{PEER} {number}".encode())
            print(await stream.receive_some())
            await trio.sleep(1)

    trio.run(main)


async def tornado():
    from tornado import httpclient, web

    if PEER == FIRST:

        class Handler(web.RequestHandler):
            def get(self):
                self.write("hello " + self.get_argument("name"))

        web.Application([("/", Handler)]).listen(8888)
        await asyncio.Event().wait()
    await asyncio.sleep(0.5)
    answer = await httpclient.AsyncHTTPClient().fetch(f"http://{FIRST}:8888/?name={PEER}")
    print(answer.body)


def requests():
    import http.server

    import requests

    if PEER == FIRST:
        http.server.ThreadingHTTPServer(("", 8000), http.server.SimpleHTTPRequestHandler).serve_forever()
    time.sleep(0.5)
    with requests.Session() as session:
        for path in "", "missing":
            answer = session.get(f"http://{FIRST}:8000/{path}", timeout=3)
            print(answer.status_code, answer.text.split()[-1])


def rpyc():
    import rpyc
    from rpyc.utils.server import ThreadedServer

    class Service(rpyc.Service):
        def exposed_double(self, number):
            return 2 * number

    if PEER == FIRST:
        ThreadedServer(Service, port=18861).start()
    time.sleep(0.5)
    connection = rpyc.connect(FIRST, 18861)
    print(connection.root.double(21))


def pyro():
    import Pyro5.api

    @Pyro5.api.expose
    class Greeter:
        def greet(self, name):
            return f"hello {name}"

    if PEER == FIRST:
        daemon = Pyro5.api.Daemon(host="0.0.0.0", port=9090)
        daemon.register(Greeter, "greeter")
        daemon.requestLoop()
    time.sleep(0.5)
    with Pyro5.api.Proxy(f"PYRO:greeter@{FIRST}:9090") as greeter:
        print(greeter.greet(PEER))


def paho():
    """A blocking MQTT client with its own thread, against the asyncio broker of another package."""
    if PEER == FIRST:
        asyncio.run(amqtt())
    import paho.mqtt.client as mqtt

    received = threading.Event()
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id=PEER)
    client.on_connect = lambda *_: client.subscribe("t")
    client.on_subscribe = lambda *_: client.publish("t", PEER)
    client.on_message = lambda _client, _data, message: (print(message.payload), received.set())
    time.sleep(1)
    client.connect(FIRST, 1883)
    client.loop_start()
    received.wait(5)
    client.loop_stop()
