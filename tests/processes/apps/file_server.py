"""Serves its working directory, in which it has written its host name."""

import socket
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path


def main():
    if not Path("name").exists():
        Path("name").write_text(socket.gethostname())
    HTTPServer(("", 8000), SimpleHTTPRequestHandler).serve_forever()
