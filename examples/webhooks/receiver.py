"""Receives Stripe's webhooks on port 3000. It checks their signatures, and doesn't look for duplicates.

    POST /hooks/stripe   handles an event that is signed with STRIPE_WEBHOOK_SECRET
    GET /count           tells how often each event was handled
"""

import json
import os
from collections import Counter
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import stripe

SECRET = os.environ["STRIPE_WEBHOOK_SECRET"]
handled: list[str] = []


class Receiver(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        signature = self.headers.get("stripe-signature", "")
        try:
            event = stripe.Webhook.construct_event(body, signature, SECRET)
        except (ValueError, stripe.SignatureVerificationError):
            self.answer(400, {"error": "invalid signature or payload"})
            return
        handled.append(event.id)  # Your handler would ship the order here.
        self.answer(200, {"received": True})

    def do_GET(self) -> None:
        self.answer(200, Counter(handled))

    def answer(self, status: int, value: object) -> None:
        body = json.dumps(value).encode() + b"\n"
        self.send_response(status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    with ThreadingHTTPServer(("127.0.0.1", 3000), Receiver) as server, suppress(KeyboardInterrupt):
        print("listening on http://127.0.0.1:3000")
        server.serve_forever()
