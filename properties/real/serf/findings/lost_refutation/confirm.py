"""Run three real agents on localhost, and cut the traffic to one of them for two seconds. No simulator is involved.

Each agent advertises the port of a proxy. The failure depends on when the cut begins, so the script repeats it.
"""

import asyncio
import contextlib
import socket
import subprocess
import time

HOST = "127.0.0.1"
PORTS = {"a": 27946, "b": 27947, "c": 27948}
PROXY, RPC = 100, 200  # offsets from the port of an agent
is_cut = False
log = []


class DatagramProxy(asyncio.DatagramProtocol):
    def __init__(self, name):
        self.name = name
        self.sender = socket.socket(type=socket.SOCK_DGRAM)

    def datagram_received(self, data, _):
        if not (is_cut and self.name == "c"):
            self.sender.sendto(data, (HOST, PORTS[self.name]))


async def copy(reader, writer):
    with contextlib.closing(writer), contextlib.suppress(OSError):
        while data := await reader.read(65536):
            writer.write(data)


async def start_proxy(name):
    async def connect(reader, writer):
        # A one-way cut breaks each TCP connection of c. The proxy cannot see who connects, but a and b need only UDP.
        with contextlib.closing(writer), contextlib.suppress(OSError):
            if not is_cut:
                agent_reader, agent_writer = await asyncio.open_connection(HOST, PORTS[name])
                await asyncio.gather(copy(reader, agent_writer), copy(agent_reader, writer))

    address = HOST, PORTS[name] + PROXY
    await asyncio.get_running_loop().create_datagram_endpoint(lambda: DatagramProxy(name), address)
    await asyncio.start_server(connect, *address)


async def read_log(name, agent):
    async for line in agent.stdout:
        log.append((time.monotonic(), name, line.decode().strip()))


async def cut_causes_false_death():
    global is_cut
    log.clear()
    is_cut = True
    await asyncio.sleep(2)
    is_cut, healed = False, time.monotonic()
    await asyncio.sleep(6.3)  # longer than the suspicion timeout, and no multiple of the probe interval
    failed = any(name == "c" and "EventMemberFailed" in line for _, name, line in log)
    if failed:
        for at, name, line in log:
            print(f"{at - healed:+.1f} s after the cut, {name}: {line}")
    return failed


async def main():
    async with contextlib.AsyncExitStack() as stack:
        readers = []
        for name, port in PORTS.items():
            await start_proxy(name)
            options = f"-bind={HOST}:{port}", f"-advertise={HOST}:{port + PROXY}", f"-rpc-addr={HOST}:{port + RPC}"
            join = f"-retry-join={HOST}:{PORTS['a'] + PROXY}", "-retry-interval=1s"
            agent = await asyncio.create_subprocess_exec(
                "serf", "agent", f"-node={name}", *options, *join, stdout=subprocess.PIPE
            )
            stack.push_async_callback(agent.wait)
            stack.callback(agent.kill)
            readers.append(asyncio.create_task(read_log(name, agent)))
        await asyncio.sleep(10)
        assert sum("EventMemberJoin" in line for _, _, line in log) == 9, log
        assert not any("EventMemberFailed" in line for _, _, line in log), log  # the control
        for attempt in range(1, 31):
            if await cut_causes_false_death():
                print(f"c declared a healthy member failed after cut {attempt}")
                return
    raise AssertionError("30 cuts caused no false death")


asyncio.run(main())
