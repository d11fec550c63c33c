"""Switch over to one replica of a real Redis Cluster, while its link to the other replica is slow. No simulator is involved."""

import socket
import sys
import threading
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from redis import Redis, ResponseError

sys.path.insert(0, str(Path(__file__).parents[5]))
from properties.real.real_servers import HOST, free_port, serve

SLOTS = {"old": (0, 5460), "second": (5461, 10922), "third": (10923, 16383)}
REPLICAS = ("new", "other")
TRIALS = 3
SENDER = slice(40, 80)  # the place of the node's id in a message of the cluster bus
ids = {}
link_is_fast = threading.Event()
link_is_fast.set()


def in_background(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()


def copy(source, target, is_between_replicas):
    with suppress(OSError):
        while data := source.recv(65_536):
            if is_between_replicas:
                link_is_fast.wait()
            target.sendall(data)


def relay(listener, name, bus_port):
    while True:
        near, _ = listener.accept()
        sender = ids.get(near.recv(SENDER.stop, socket.MSG_PEEK | socket.MSG_WAITALL)[SENDER].decode())
        far = socket.create_connection((HOST, bus_port))
        for ends in ((near, far), (far, near)):
            in_background(copy, *ends, {sender, name} == set(REPLICAS))


def start(name, stack):
    """Start a node whose cluster bus is behind a relay. Return a client, and its two ports."""
    listener = socket.create_server((HOST, 0))
    port, bus_port, relay_port = free_port(), free_port(), listener.getsockname()[1]
    settings = {"bind": HOST, "port": port, "cluster-port": bus_port, "cluster-announce-bus-port": relay_port}
    settings |= {"cluster-enabled": "yes", "cluster-allow-replica-migration": "no", "repl-diskless-sync-delay": 0}
    command = ["redis-server", *[str(word) for key, value in settings.items() for word in (f"--{key}", value)]]
    stack.enter_context(serve(command, port, cwd=stack.enter_context(TemporaryDirectory())))
    node = Redis(HOST, port, decode_responses=True, protocol=2)
    ids[node.execute_command("cluster", "myid")] = name
    in_background(relay, listener, name, bus_port)
    return node, (port, relay_port)


def wait_until(condition):
    for _ in range(300):
        with suppress(ResponseError):
            if condition():
                return
        time.sleep(0.1)
    sys.exit("the cluster has not formed")


def follows_after_switchover(stack):
    nodes, ports = {}, {}
    for name in (*SLOTS, *REPLICAS):
        nodes[name], ports[name] = start(name, stack)
    for epoch, (name, slots) in enumerate(SLOTS.items(), 1):
        nodes[name].execute_command("cluster", "addslotsrange", *slots)
        nodes[name].execute_command("cluster", "set-config-epoch", epoch)
    for node in nodes.values():
        node.execute_command("cluster", "meet", HOST, *ports["old"])
    old_id = nodes["old"].execute_command("cluster", "myid")
    for name in REPLICAS:
        wait_until(lambda name=name: nodes[name].execute_command("cluster", "replicate", old_id))
        wait_until(lambda name=name: nodes[name].info()["master_link_status"] == "up")
    wait_until(lambda: all(node.execute_command("cluster", "nodes").count("slave") == 2 for node in nodes.values()))
    wait_until(lambda: all("state:ok" in node.execute_command("cluster", "info") for node in nodes.values()))

    link_is_fast.clear()
    nodes["new"].execute_command("cluster", "failover")
    time.sleep(3)
    link_is_fast.set()
    time.sleep(30)
    names = {port: name for name, (port, _) in ports.items()}
    return {name: names.get(nodes[name].info().get("master_port")) for name in ("old", *REPLICAS)}


for _ in range(TRIALS):
    with ExitStack() as servers:
        follows = follows_after_switchover(servers)
    print("Whom each node follows:", follows)
    if follows == {"old": "new", "new": None, "other": "old"}:
        sys.exit(0)
sys.exit("no chain of replicas has formed")
