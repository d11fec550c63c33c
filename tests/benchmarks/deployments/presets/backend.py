import os
from wsgiref.simple_server import make_server


def app(environ, start_response):
    body = environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0))
    start_response("200 OK", [])
    return [f"{os.environ['PEER']} {len(body)}".encode()]


make_server("0.0.0.0", 8000, app).serve_forever()
