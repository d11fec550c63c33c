import asyncio
import contextlib
import logging
import os
import random
import struct

import aiomcrcon


async def handle(reader, writer):
    with contextlib.suppress(OSError, asyncio.IncompleteReadError), contextlib.closing(writer):
        while True:
            body = await reader.readexactly(*struct.unpack("<i", await reader.readexactly(4)))
            answer = body[:4] + bytes(4) + b"x" * int(body[8:-2]) + bytes(2)
            writer.write(struct.pack("<i", len(answer)) + answer)


async def server():
    listener = await asyncio.start_server(handle, "0.0.0.0", 25575)
    await listener.serve_forever()


async def client(host):
    await asyncio.sleep(0.1)
    with contextlib.suppress(TimeoutError, ConnectionError, aiomcrcon.RCONConnectionError):
        async with asyncio.timeout(30), aiomcrcon.Client(host, 25575, "0") as console:  # its login has no timeout
            for _ in range(10):
                await asyncio.sleep(random.uniform(0, 0.2))
                length = random.randrange(4096)  # the protocol allows up to 4,096 bytes
                text, _ = await console.send_cmd(str(length))
                assert len(text) == length, "wrong answer"


async def main():
    first = os.environ["PEERS"].split(",")[0]
    if os.environ["PEER"] == first:
        await server()
    await client(first)
    logging.warning({"kind": "Done"})
