"""A counter over HTTP. Its arguments: seconds until it listens, and the address."""

import json
import logging
import os
import signal
import socket
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

FILE = Path("count")
LIMITS = iter((429, 408))


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/add":
            with FILE.open("a") as file:
                file.write("x")
            logging.info({"kind": "Added", "share": 0.5, "padding": "x" * 20_000})
        elif self.path == "/exit":
            os._exit(3)
        elif self.path == "/missing":
            return self.send_error(404)
        elif self.path == "/limited" and (status := next(LIMITS, None)):
            return self.send_error(status)
        count = len(FILE.read_text()) if FILE.exists() else 0
        body = json.dumps(
            {"count": count, "peer": socket.gethostname(), "env": dict(os.environ), "began": BEGAN}
        ).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


BEGAN = time.time()
print("booting")
time.sleep(float(sys.argv[1]))
server = ThreadingHTTPServer((sys.argv[2], 80), Handler)
if drain_seconds := int(os.getenv("DRAIN_SECONDS", "0")):
    signal.signal(signal.SIGTERM, lambda *_: threading.Timer(drain_seconds, server.shutdown).start())
print("listening")
server.serve_forever()
