"""An HTTP service that answers with random bytes of the system, and with the order in which some threads have run."""

import os
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

THREADS = 10


def order_of_threads():
    order, barrier = [], threading.Barrier(THREADS)

    def run(number):
        barrier.wait()
        order.append(str(number))

    threads = [threading.Thread(target=run, args=(number,)) for number in range(THREADS)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return "".join(order)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"{os.urandom(8).hex()} {order_of_threads()}".encode())


if __name__ == "__main__":
    HTTPServer(("0.0.0.0", 80), Handler).serve_forever()
