"""Show the bug of the tutorial on three real servers, without the simulator: `python confirm.py [PATH_OF_NATS_SERVER]`.

The leader of a stream stores a message while it has no quorum. A new leader then acknowledges another message at the same
position. A correct server discards the first message. Exits with 1 if the replicas differ.
"""

import asyncio
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from contextlib import suppress

import nats

SERVER = sys.argv[1] if len(sys.argv) > 1 else shutil.which("nats-server") or "/usr/sbin/nats-server"
HOSTS = ("127.0.42.1", "127.0.42.2", "127.0.42.3")
processes = {}


def start(directory, *hosts):
    for host in hosts:
        routes = ",".join(f"nats://{other}:6222" for other in HOSTS if other != host)
        flags = ["--jetstream", f"--name={host}", f"--addr={host}", f"--store_dir={directory}/{host}"]
        flags += ["--cluster_name=nats", f"--cluster=nats://{host}:6222", f"--routes={routes}"]
        processes[host] = subprocess.Popen([SERVER, *flags], stderr=subprocess.DEVNULL)  # noqa: S603


def kill(*hosts):
    for host in hosts:
        processes[host].kill()
        processes[host].wait()


async def ignore(_error):
    pass


async def ask(host, request, attempts=60):
    """Return the result of `request(jetstream)`, with a new connection for each attempt."""
    for attempt in range(1, attempts + 1):
        try:
            async with await nats.connect(f"nats://{host}", allow_reconnect=False, error_cb=ignore) as connection:
                return await request(connection.jetstream(timeout=2))
        except (OSError, nats.errors.Error):
            if attempt == attempts:
                raise
            await asyncio.sleep(0.5)
    return None


async def replicas_agree(directory):
    start(directory, *HOSTS)
    await ask(HOSTS[0], lambda js: js.add_stream(name="orders", num_replicas=3, allow_direct=True))
    await ask(HOSTS[0], lambda js: js.publish("orders", b"first"))
    leader = (await ask(HOSTS[0], lambda js: js.stream_info("orders"))).cluster.leader
    followers = [host for host in HOSTS if host != leader]
    await asyncio.sleep(2)  # for the followers to apply the first message

    kill(*followers)
    with suppress(OSError, nats.errors.Error):
        await ask(leader, lambda js: js.publish("orders", b"never acknowledged"), attempts=1)
    kill(leader)

    start(directory, *followers)
    position = (await ask(followers[0], lambda js: js.publish("orders", b"acknowledged"))).seq
    start(directory, leader)
    await asyncio.sleep(10)  # for the old leader to catch up
    await ask(leader, lambda js: js.publish("orders", b"last"))

    # A direct read goes to a random replica.
    messages = [await ask(leader, lambda js: js.get_msg("orders", position, direct=True)) for _ in range(60)]
    counts = Counter(message.data.decode() for message in messages)
    print(f"position {position} holds: {', '.join(sorted(counts))}")
    return list(counts) == ["acknowledged"]


with tempfile.TemporaryDirectory() as temporary:
    try:
        sys.exit(0 if asyncio.run(replicas_agree(temporary)) else 1)
    finally:
        kill(*processes)
