"""One small ordinary program for each of some services from PyPI: the first peer serves, the others ask."""

import asyncio
import io
import logging
import os
import sys
import threading
import time

logging.basicConfig(level=logging.WARNING)
PEER = os.environ.get("PEER", "")
FIRST = os.environ.get("PEERS", "").split(",")[0]
SERVES = PEER == FIRST


async def aioftp():
    import aioftp

    if SERVES:
        await aioftp.Server().run("0.0.0.0", 2121)
    await asyncio.sleep(1)
    async with aioftp.Client.context(FIRST, 2121) as client:
        async with client.upload_stream(f"{PEER}.txt") as stream:
            await stream.write(b"x" * 100_000)
        print([(str(path), facts["size"]) for path, facts in await client.list() if path.suffix == ".txt"])


async def asyncssh():
    import asyncssh

    class Server(asyncssh.SSHServer):
        def begin_auth(self, username):
            return False

    async def answer(process):
        process.stdout.write(f"{process.command} by {process.get_extra_info('username')}\n")
        process.exit(0)

    if SERVES:
        key = asyncssh.generate_private_key("ssh-ed25519")
        await asyncssh.create_server(Server, "", 8022, server_host_keys=[key], process_factory=answer)
        await asyncio.Event().wait()
    await asyncio.sleep(1)
    async with asyncssh.connect(FIRST, 8022, username=PEER, known_hosts=None, client_keys=None) as connection:
        print((await connection.run("greet")).stdout.strip())


async def pymodbus():
    from pymodbus.client import AsyncModbusTcpClient
    from pymodbus.datastore import ModbusDeviceContext, ModbusSequentialDataBlock, ModbusServerContext
    from pymodbus.server import StartAsyncTcpServer

    if SERVES:
        device = ModbusDeviceContext(hr=ModbusSequentialDataBlock(1, list(range(100))))
        await StartAsyncTcpServer(ModbusServerContext(devices=device, single=True), address=("0.0.0.0", 5020))
    await asyncio.sleep(1)
    client = AsyncModbusTcpClient(FIRST, port=5020)
    await client.connect()
    await client.write_register(5, 17)
    print((await client.read_holding_registers(4, count=3)).registers)
    client.close()


async def asyncua():
    from asyncua import Client, Server

    if SERVES:
        server = Server()
        await server.init()
        server.set_endpoint("opc.tcp://0.0.0.0:4840/")
        place = await server.register_namespace("http://example.org")
        thing = await server.nodes.objects.add_object(place, "Thing")
        value = await thing.add_variable(place, "Value", 6.5)
        await value.set_writable()
        async with server:
            await asyncio.Event().wait()
    await asyncio.sleep(3)
    async with Client(f"opc.tcp://{FIRST}:4840/") as client:
        value = await client.nodes.root.get_child("0:Objects/2:Thing/2:Value")
        await value.write_value(await value.read_value() + 1)
        print(await value.read_value())


async def grpclib():
    from google.protobuf.wrappers_pb2 import StringValue
    from grpclib.client import Channel, UnaryUnaryMethod
    from grpclib.const import Cardinality, Handler
    from grpclib.server import Server

    class Greeter:
        async def greet(self, stream):
            request = await stream.recv_message()
            await stream.send_message(StringValue(value=f"hello {request.value}"))

        def __mapping__(self):
            return {"/Greeter/Greet": Handler(self.greet, Cardinality.UNARY_UNARY, StringValue, StringValue)}

    if SERVES:
        server = Server([Greeter()])
        await server.start("0.0.0.0", 50051)
        await server.wait_closed()
    await asyncio.sleep(1)
    async with Channel(FIRST, 50051) as channel:
        greet = UnaryUnaryMethod(channel, "/Greeter/Greet", StringValue, StringValue)
        print((await greet(StringValue(value=PEER))).value)


async def _application(scope, receive, send):
    if scope["type"] == "http":
        body = (await receive())["body"]
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": scope["path"].encode() + b" " + body})


async def _post(port):
    import httpx

    await asyncio.sleep(1)
    async with httpx.AsyncClient() as client:
        for number in range(3):
            answer = await client.post(f"http://{FIRST}:{port}/{PEER}", content=str(number))
            print(answer.status_code, answer.text)


def uvicorn():
    import uvicorn

    if SERVES:
        uvicorn.run(_application, host="0.0.0.0", port=8000, log_level="warning")
    asyncio.run(_post(8000))


async def hypercorn():
    from hypercorn.asyncio import serve
    from hypercorn.config import Config

    if SERVES:
        config = Config()
        config.bind = ["0.0.0.0:8001"]
        await serve(_application, config)
    await _post(8001)


async def starlette():
    import uvicorn
    from starlette.applications import Starlette
    from starlette.responses import JSONResponse
    from starlette.routing import Route

    async def greet(request):
        return JSONResponse({"hello": (await request.body()).decode()})

    if SERVES:
        application = Starlette(routes=[Route("/{name}", greet, methods=["POST"])])
        await uvicorn.Server(uvicorn.Config(application, host="0.0.0.0", port=8002, log_level="warning")).serve()
    await _post(8002)


def dns():
    import dns.message
    import dns.query
    from dnslib import A, QTYPE, RR
    from dnslib.server import BaseResolver, DNSServer

    class Resolver(BaseResolver):
        def resolve(self, request, handler):
            reply = request.reply()
            reply.add_answer(RR(request.q.qname, QTYPE.A, rdata=A("1.2.3.4"), ttl=60))
            return reply

    if SERVES:
        DNSServer(Resolver(), address="", port=5353).start_thread()
        DNSServer(Resolver(), address="", port=5353, tcp=True).start()
    import socket

    time.sleep(1)
    question = dns.message.make_query("example.org", "A")
    for ask in dns.query.udp, dns.query.tcp:
        print(ask(question, socket.gethostbyname(FIRST), port=5353, timeout=2).answer[0])


async def zeroconf():
    import socket

    from zeroconf import InterfaceChoice, ServiceStateChange
    from zeroconf.asyncio import AsyncServiceBrowser, AsyncServiceInfo, AsyncZeroconf

    async with AsyncZeroconf(interfaces=InterfaceChoice.Default) as node:
        if SERVES:
            address = socket.inet_aton(socket.gethostbyname(PEER))
            kind = "_http._tcp.local."
            await node.async_register_service(AsyncServiceInfo(kind, f"web.{kind}", 80, addresses=[address]))
            await asyncio.Event().wait()

        def changed(zeroconf, service_type, name, state_change):
            if state_change is ServiceStateChange.Added:
                print("found", name)

        AsyncServiceBrowser(node.zeroconf, "_http._tcp.local.", handlers=[changed])
        await asyncio.sleep(8)


async def aiocoap():
    import aiocoap
    from aiocoap import resource

    class Greeting(resource.Resource):
        async def render_put(self, request):
            return aiocoap.Message(payload=b"hello " + request.payload)

    if SERVES:
        site = resource.Site()
        site.add_resource(["greeting"], Greeting())
        await aiocoap.Context.create_server_context(site)
        await asyncio.Event().wait()
    await asyncio.sleep(1)
    context = await aiocoap.Context.create_client_context()
    request = aiocoap.Message(code=aiocoap.PUT, payload=PEER.encode(), uri=f"coap://{FIRST}/greeting")
    print((await context.request(request).response).payload)


async def aiosmtpd():
    import aiosmtplib
    from aiosmtpd.controller import Controller

    class Handler:
        async def handle_DATA(self, server, session, envelope):
            print("mail from", envelope.mail_from)
            return "250 OK"

    if SERVES:
        Controller(Handler(), hostname="0.0.0.0", port=8025).start()
        await asyncio.Event().wait()
    await asyncio.sleep(1)
    mail = f"From: {PEER}@example.org\r\nTo: all@example.org\r\nSubject: hello\r\n\r\nhello\r\n"
    await aiosmtplib.send(mail, sender=f"{PEER}@example.org", recipients=["all@example.org"], hostname=FIRST, port=8025)


def thriftpy2():
    import thriftpy2
    from thriftpy2.rpc import make_client, make_server

    greeter = thriftpy2.load_fp(io.StringIO("service Greeter { string greet(1: string name) }"), "greeter_thrift")

    class Greeter:
        def greet(self, name):
            return f"hello {name}"

    if SERVES:
        make_server(greeter.Greeter, Greeter(), "0.0.0.0", 6000).serve()
    time.sleep(1)
    client = make_client(greeter.Greeter, FIRST, 6000)
    print(client.greet(PEER))
    client.close()


def pyftpdlib():
    import ftplib

    from pyftpdlib.authorizers import DummyAuthorizer
    from pyftpdlib.handlers import FTPHandler
    from pyftpdlib.servers import FTPServer

    if SERVES:
        FTPHandler.authorizer = DummyAuthorizer()
        FTPHandler.authorizer.add_anonymous(os.getcwd(), perm="elradfmw")
        FTPServer(("0.0.0.0", 2121), FTPHandler).serve_forever()
    time.sleep(1)
    with ftplib.FTP() as client:
        client.connect(FIRST, 2121, timeout=5)
        client.login()
        print(client.storbinary(f"STOR {PEER}.txt", io.BytesIO(b"x" * 100_000)))
        print(client.size(f"{PEER}.txt"))


def waitress():
    import urllib.request

    import waitress

    def application(environment, start_response):
        start_response("200 OK", [])
        return [b"hello " + environment["PATH_INFO"].encode()]

    if SERVES:
        waitress.serve(application, listen="0.0.0.0:8080", threads=4)
    time.sleep(1)
    with urllib.request.urlopen(f"http://{FIRST}:8080/{PEER}", timeout=5) as answer:
        print(answer.read())


async def aioquic():
    import ssl
    from pathlib import Path

    from aioquic.asyncio import connect, serve
    from aioquic.quic.configuration import QuicConfiguration

    async def answer(reader, writer):
        writer.write((await reader.read()).upper())
        writer.write_eof()

    if SERVES:
        configuration = QuicConfiguration(is_client=False)
        configuration.load_cert_chain(Path(__file__).with_name("certificate.pem"))
        await serve(
            "0.0.0.0",
            4433,
            configuration=configuration,
            stream_handler=lambda r, w: asyncio.ensure_future(answer(r, w)),
        )
        await asyncio.Event().wait()
    await asyncio.sleep(1)
    async with connect(FIRST, 4433, configuration=QuicConfiguration(verify_mode=ssl.CERT_NONE)) as connection:
        reader, writer = await connection.create_stream()
        writer.write(PEER.encode())
        writer.write_eof()
        print(await reader.read())


def flask():
    import urllib.request

    from flask import Flask, request

    application = Flask("shop")

    @application.post("/basket")
    def add():
        return {"added": request.get_json()}

    if SERVES:
        application.run("0.0.0.0", 5000, threaded=True)
    time.sleep(1)
    order = urllib.request.Request(f"http://{FIRST}:5000/basket", b'"tea"', {"Content-Type": "application/json"})
    print(urllib.request.urlopen(order).read())


def irc():
    from irc.client import Reactor
    from irc.server import IRCClient, IRCServer

    if SERVES:
        IRCServer(("0.0.0.0", 6667), IRCClient).serve_forever()
    time.sleep(1)
    reactor = Reactor()
    reactor.add_global_handler("welcome", lambda connection, _: connection.join("#tea"))
    reactor.add_global_handler("join", lambda _, event: print(event.source.nick, "joined", event.target))
    reactor.server().connect(FIRST, 6667, PEER)
    reactor.process_forever()


def mpyc():
    members = os.environ["PEERS"].split(",")
    sys.argv += [*(f"-P{member}:11365" for member in members), f"-I{members.index(PEER)}"]
    from mpyc.runtime import mpc

    async def add():
        await mpc.start()
        number = mpc.SecInt(32)(20 + members.index(PEER))
        print("sum", await mpc.output(mpc.sum(mpc.input(number))))
        await mpc.shutdown()

    mpc.run(add())


def p2pnetwork():
    from p2pnetwork.node import Node

    class Greeter(Node):
        def node_message(self, node, data):
            print(node.id, "says", data)

    node = Greeter(PEER, 9000, id=PEER)
    node.start()
    time.sleep(1)
    if not SERVES:
        node.connect_with_node(FIRST, 9000)
        node.send_to_nodes("hello")
    time.sleep(3)
    node.stop()


async def socketio():
    import socketio
    from aiohttp import web

    if SERVES:
        server = socketio.AsyncServer(async_mode="aiohttp")
        application = web.Application()
        server.attach(application)

        @server.event
        async def greet(_, name):
            await server.emit("greeted", name)

        runner = web.AppRunner(application)
        await runner.setup()
        await web.TCPSite(runner, "0.0.0.0", 8080).start()
        await asyncio.Event().wait()
    await asyncio.sleep(1)
    client = socketio.AsyncClient()
    client.on("greeted", lambda name: print("greeted", name))
    await client.connect(f"http://{FIRST}:8080")
    await client.emit("greet", PEER)
    await client.wait()


async def telnetlib3():
    import telnetlib3

    async def shell(reader, writer):
        writer.write("your name? ")
        await writer.drain()
        writer.write(f"\r\nhello {(await reader.readline()).strip()}\r\n")
        await writer.drain()
        writer.close()

    if SERVES:
        await telnetlib3.create_server("0.0.0.0", 6023, shell=shell)
        await asyncio.Event().wait()
    await asyncio.sleep(1)
    reader, writer = await telnetlib3.open_connection(FIRST, 6023)
    await reader.readuntil(b"name? ")
    writer.write(f"{PEER}\r\n")
    print((await reader.read()).split("\r\n")[-2])


async def pysnmp():
    from pysnmp.carrier.asyncio.dgram import udp
    from pysnmp.entity import config, engine
    from pysnmp.entity.rfc3413 import cmdrsp, context
    from pysnmp.hlapi.v3arch.asyncio import (
        CommunityData,
        ContextData,
        ObjectIdentity,
        ObjectType,
        SnmpEngine,
        UdpTransportTarget,
        get_cmd,
    )

    if SERVES:
        agent = engine.SnmpEngine()
        config.add_transport(agent, udp.DOMAIN_NAME, udp.UdpTransport().open_server_mode(("0.0.0.0", 1161)))
        config.add_v1_system(agent, "area", "public")
        config.add_vacm_user(agent, 2, "area", "noAuthNoPriv", (1, 3, 6, 1, 2, 1))
        cmdrsp.GetCommandResponder(agent, context.SnmpContext(agent))
        await asyncio.Event().wait()
    await asyncio.sleep(1)
    target = await UdpTransportTarget.create((FIRST, 1161))
    name = ObjectType(ObjectIdentity("1.3.6.1.2.1.1.1.0"))
    *errors, found = await get_cmd(SnmpEngine(), CommunityData("public"), target, ContextData(), name)
    print(*errors, str(found[0][1]).partition(",")[0])


async def aiorpcx():
    import aiorpcx

    class Doubler(aiorpcx.RPCSession):
        async def handle_request(self, request):
            return 2 * request.args[0]

    if PEER == FIRST:
        await (await aiorpcx.serve_rs(Doubler, "0.0.0.0", 8888)).serve_forever()
    await asyncio.sleep(0.5)
    async with aiorpcx.connect_rs(FIRST, 8888) as session:
        print(await session.send_request("double", [21]))
