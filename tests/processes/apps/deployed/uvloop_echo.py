"""A server and its client on the event loop of uvloop."""

import asyncio
import os

import uvloop


async def serve(reader, writer):
    writer.write((await reader.readline()).upper())
    writer.close()


async def main():
    if os.environ["PEER"] == "server":
        await (await asyncio.start_server(serve, "0.0.0.0", 7000)).serve_forever()
    await asyncio.sleep(1)
    reader, writer = await asyncio.open_connection("server", 7000)
    writer.write(b"hello\n")
    print((await reader.read()).decode().strip())
    writer.close()


uvloop.run(main())
