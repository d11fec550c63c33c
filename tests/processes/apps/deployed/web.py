"""Applications for WSGI and ASGI that answer with the id of their process, and a client for them."""

import os
import time
import urllib.error
import urllib.request


def answer(path):
    if path == "/fail":
        raise LookupError("no such page")
    if path == "/exit":
        os.kill(os.getpid(), 9)
    return b"%d" % os.getpid()


def wsgi(environ, start_response):
    body = answer(environ["PATH_INFO"])
    start_response("200 OK", [])
    return [body]


async def asgi(scope, receive, send):
    body = answer(scope["path"])
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": body})


def client():
    for path in ("/", "/fail", "/exit", "/"):
        time.sleep(1)
        try:
            print(urllib.request.urlopen(f"http://server:8000{path}").status)
        except urllib.error.HTTPError as error:
            print(error.code)
        except OSError:
            print("closed")
