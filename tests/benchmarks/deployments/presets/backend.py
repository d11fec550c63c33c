import os
from socketserver import ThreadingMixIn
from wsgiref.simple_server import WSGIServer, make_server


class Server(ThreadingMixIn, WSGIServer):
    """A single thread would wait forever for the rest of a request whose sender has crashed."""

    daemon_threads = True


def app(environ, start_response):
    body = environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0))
    start_response("200 OK", [])
    return [f"{os.environ['PEER']} {len(body)}".encode()]


make_server("0.0.0.0", 8000, app, Server).serve_forever()
