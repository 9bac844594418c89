"""Stands in for a model server with an OpenAI-style API, on port 3000.

    POST /v1/chat/completions   streams a numbered answer, word by word
    GET /count                  tells how many answers it has made
"""

import json
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

prompts: list[bytes] = []


class Model(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        prompts.append(self.rfile.read(int(self.headers.get("content-length", 0))))
        words = f"This is answer number {len(prompts)}.".split()
        self.begin("text/event-stream")
        for word in words:
            chunk = {"object": "chat.completion.chunk", "choices": [{"index": 0, "delta": {"content": f"{word} "}}]}
            self.wfile.write(f"data: {json.dumps(chunk)}\n\n".encode())
            time.sleep(0.3)
        self.wfile.write(b"data: [DONE]\n\n")

    def do_GET(self) -> None:
        self.begin("application/json")
        self.wfile.write(json.dumps({"runs": len(prompts)}).encode() + b"\n")

    def begin(self, content_type: str) -> None:
        self.send_response(200)
        self.send_header("content-type", content_type)
        self.send_header("connection", "close")
        self.end_headers()


if __name__ == "__main__":
    with ThreadingHTTPServer(("127.0.0.1", 3000), Model) as server, suppress(KeyboardInterrupt):
        print("listening on http://127.0.0.1:3000")
        server.serve_forever()
