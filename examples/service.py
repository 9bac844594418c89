"""The sample service of the guides, on port 3000. It has no protection of its own: each POST makes a payment.

    POST /any/path              answers 201 with the payment's id
    POST /any/path?delay=5      makes the payment, and answers after 5 seconds
    POST /any/path?status=500   makes the payment, and answers with this status
    GET /count                  tells how often a POST has run
"""

import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

lock = threading.Lock()


class Service(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    runs = 0

    def do_POST(self) -> None:
        self.skip_body()
        with lock:
            Service.runs += 1
            payment = f"pay-{Service.runs}"
        query = dict(parse_qsl(urlsplit(self.path).query))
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

    def answer(self, status: int, value: object) -> None:
        body = json.dumps(value).encode() + b"\n"
        self.send_response(status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    server = ThreadingHTTPServer(("127.0.0.1", 3000), Service)
    print("listening on http://127.0.0.1:3000")
    try:
        server.serve_forever()
    except KeyboardInterrupt:
        server.server_close()
