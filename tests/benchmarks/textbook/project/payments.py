"""A stub of a payment provider. POST makes a charge, once for each Idempotency-Key, and GET lists the charges."""

import json
import secrets
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

charges = {}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_json(list(charges.values()))

    def do_POST(self):
        charge_id = "ch_" + secrets.token_hex(8)
        body = self.rfile.read(int(self.headers["Content-Length"]))
        key = self.headers.get("Idempotency-Key", charge_id)
        charge = charges.setdefault(key, {"id": charge_id, **json.loads(body)})
        self.send_json(charge)

    def send_json(self, value):
        body = json.dumps(value).encode()
        self.send_response(200)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer(("0.0.0.0", 9000), Handler).serve_forever()
