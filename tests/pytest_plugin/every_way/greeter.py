"""A service that tells each client all that a plugin of pytest could have changed."""

import os
import random
import socket
import time

with socket.create_server(("0.0.0.0", 80)) as server:
    while True:
        with server.accept()[0] as client:
            facts = time.time(), random.random(), os.urandom(4), hash("text"), os.environ.get("FROM_PLUGIN")
            client.sendall(f"hello {facts}\n".encode())
