"""A ZeroMQ server on the peer `server`, and a client on each other peer."""

import os

import zmq

with zmq.Context() as context, context.socket(zmq.REP if os.environ["PEER"] == "server" else zmq.REQ) as socket:
    if os.environ["PEER"] == "server":
        socket.bind("tcp://0.0.0.0:5555")
        while True:
            socket.send(socket.recv().upper())
    socket.connect("tcp://server:5555")
    socket.send(b"ab" * 100_000)
    print(socket.recv() == b"AB" * 100_000)
