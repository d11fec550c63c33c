"""Members with bugs, for the tests of reports."""

import json
import os
import socket
import threading
import time

PORT = 7946


def others():
    return [peer for peer in os.environ["PEERS"].split(",") if peer != socket.gethostname()]


def never_forgives(send, receive):
    """Send a heartbeat each second. Three silent seconds make a peer Dead, for good."""
    heard_at = dict.fromkeys(others(), time.monotonic())

    def listen():
        while True:
            sender = json.loads(receive())["from"]
            if sender in heard_at:
                heard_at[sender] = time.monotonic()

    def report(peer, state):
        print(json.dumps({"kind": "SwimTransition", "peer": peer, "to": state}), flush=True)

    threading.Thread(target=listen, daemon=True).start()
    for peer in others():
        report(peer, "Alive")
    while True:
        time.sleep(1)
        for peer in others():
            send(peer, json.dumps({"type": "heartbeat", "from": socket.gethostname()}).encode())
            if peer in heard_at and time.monotonic() - heard_at[peer] > 3:
                del heard_at[peer]
                report(peer, "Dead")


def udp():
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind(("0.0.0.0", PORT))
    never_forgives(lambda peer, data: server.sendto(data, (peer, PORT)), lambda: server.recv(999))


def tcp():
    server = socket.create_server(("0.0.0.0", PORT))

    def send(peer, data):
        try:
            with socket.create_connection((peer, PORT), timeout=0.1) as connection:
                connection.sendall(data)
        except OSError:
            pass

    def receive():
        with server.accept()[0] as connection:
            return connection.recv(999)

    never_forgives(send, receive)


def echoes_forever():
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind(("0.0.0.0", PORT))
    time.sleep(2)
    for peer in others():
        server.sendto(b'{"type":"ping_req"}', (peer, PORT))
    while True:
        server.sendto(*server.recvfrom(999))
