"""A stand-in for a payment provider on 127.0.0.1:8081. It charges at once, and says so too late. GET lists its charges."""

import json
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Lock

DELAY_SECONDS = 20

lock = Lock()
states: dict[str, str] = {}
charges: list[object] = []


class Provider(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        reference, is_charge = request["reference"], self.path == "/charge"
        with lock:
            # The first call for a reference decides for good.
            if reference not in states:
                states[reference] = "paid" if is_charge else "cancelled"
                if is_charge:
                    charges.append(request)
        if is_charge:
            time.sleep(DELAY_SECONDS)
        self.answer({"state": states[reference]})

    def do_GET(self) -> None:
        self.answer(charges)

    def answer(self, value: object) -> None:
        with suppress(ConnectionError):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(value).encode() + b"\n")

    def log_request(self, code: object = None, size: object = None) -> None:
        """Prints nothing."""


if __name__ == "__main__":
    ThreadingHTTPServer(("127.0.0.1", 8081), Provider).serve_forever()
