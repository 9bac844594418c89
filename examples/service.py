"""The sample service of the guides, on 127.0.0.1:3000 or the [HOST:]PORT of its argument. It has no protection of its own: each POST makes a payment.

    POST /any/path              answers 201 with the payment's id
    POST /any/path?delay=5      makes the payment, and answers after 5 seconds
    POST /any/path?status=500   makes the payment, and answers with this status
    POST /any/path?busy=1       answers 503 without a payment, once for each Idempotency-Key
    POST /any/path?conflict=1   answers 409 with Retry-After instead, like a write conflict
    POST /any/path?resume=1     gives a second attempt the payment of the first, as `on_abandoned: takeover` needs
    GET /count                  tells how many payments were made
"""

import json
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

lock = threading.Lock()
turned_away: set[str] = set()
resumable: dict[str, str] = {}


class Service(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    runs = 0

    def do_POST(self) -> None:
        self.skip_body()
        query = dict(parse_qsl(urlsplit(self.path).query))
        key = self.headers.get("idempotency-key", "")
        if "busy" in query and key not in turned_away:
            turned_away.add(key)
            self.answer(503, {"error": "busy"})
            return
        if "conflict" in query and key not in turned_away:
            turned_away.add(key)
            self.answer(409, {"error": "write conflict"}, retry_after=1)
            return
        if "resume" in query and self.headers.get("x-idempotency-attempt", "1") != "1" and key in resumable:
            self.answer(201, {"id": resumable[key]})
            return
        with lock:
            Service.runs += 1
            payment = f"pay-{Service.runs}"
            if "resume" in query:
                resumable[key] = payment
        time.sleep(float(query.get("delay", 0)))
        status = int(query.get("status", 201))
        self.answer(status, {"id": payment} if status < 400 else {"error": f"failed after {payment}"})

    def do_GET(self) -> None:
        self.answer(200, {"runs": Service.runs})

    def skip_body(self) -> None:
        if self.headers.get("transfer-encoding") != "chunked":
            self.rfile.read(int(self.headers.get("content-length", 0)))
            return
        while size := int(self.rfile.readline(), 16):
            self.rfile.read(size + len(b"\r\n"))
        self.rfile.readline()

    def answer(self, status: int, value: object, retry_after: int = 0) -> None:
        body = json.dumps(value).encode() + b"\n"
        self.send_response(status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        if retry_after:
            self.send_header("retry-after", str(retry_after))
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    host, _, port = (sys.argv[1] if sys.argv[1:] else "3000").rpartition(":")
    host = host or "127.0.0.1"
    server = ThreadingHTTPServer((host, int(port)), Service)
    print(f"listening on http://{host}:{server.server_port}")
    try:
        server.serve_forever()
    except KeyboardInterrupt:
        server.server_close()
