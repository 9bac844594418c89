"""A service on port 3000 without protection of its own. Each POST makes a payment, and adds its key to a ledger.

With `?delay=5`, it answers after 5 seconds. At SIGTERM, it finishes the running payments, and exits.
"""

import json
import signal
import time
import uuid
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

LEDGER = Path("/var/lib/shop/ledger")


class Shop(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.answer(200, {"status": "up"})

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("content-length", 0)))
        with LEDGER.open("a") as ledger:
            ledger.write(self.headers.get("idempotency-key", "-") + "\n")

        query = dict(parse_qsl(urlsplit(self.path).query))
        time.sleep(float(query.get("delay", 0)))

        self.answer(201, {"id": uuid.uuid4().hex})

    def answer(self, status: int, fields: dict[str, str]) -> None:
        body = json.dumps(fields).encode() + b"\n"
        self.send_response(status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class Server(ThreadingHTTPServer):
    request_queue_size = 256
    # Closing the server waits for the running requests.
    daemon_threads = False


if __name__ == "__main__":
    # The first process of a container ignores SIGTERM unless it has a handler.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with Server(("0.0.0.0", 3000), Shop) as server, suppress(KeyboardInterrupt):
        server.serve_forever()
