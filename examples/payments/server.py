"""Serves payments.py on 127.0.0.1:PORT, with its table in payments.db. docs/guides/partially-applied-handlers.md explains it."""

import base64
import hmac
import json
import os
import re
import sqlite3
import time
import traceback
from contextlib import closing
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import payments

SECRET = base64.b64decode(os.environ["IDEMPOTENCY_SETTLE_SECRET"].removeprefix("whsec_"), validate=True)
MAX_AGE_SECONDS = 300
MAX_BODY_BYTES = 65536
# A question must find the row of its original, so only what a header and a label spell alike is accepted.
NAME = re.compile(r"[A-Za-z0-9_.@-]+")


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        length = self.headers.get("content-length", "")
        if not length.isdecimal() or int(length) > MAX_BODY_BYTES:
            return self.answer(400, {"error": f"expected a content-length of at most {MAX_BODY_BYTES}"})
        body = self.rfile.read(int(length))
        try:
            if self.path == "/payments":
                self.pay(body)
            elif self.path == "/settle":
                self.settle(body)
            else:
                self.answer(404, {"error": "no such path"})
        except (OSError, ValueError, sqlite3.Error):
            traceback.print_exc()
            # Not 503, which would say that nothing has happened.
            self.answer(500, {"error": "the outcome is unknown"})

    def pay(self, body: bytes) -> None:
        account, key = self.headers.get("x-account-id", ""), self.headers.get("idempotency-key", "")
        # For the filter, "abc" and abc are one key, whose label is abc.
        key = key.removeprefix('"').removesuffix('"')
        if not (NAME.fullmatch(account) and NAME.fullmatch(key)):
            return self.answer(400, {"error": f"the account and the key must match {NAME.pattern}"})
        try:
            payment = json.loads(body)
            order, amount = str(payment["order"]), int(payment["amount"])
        except (ValueError, KeyError, TypeError):
            return self.answer(400, {"error": "expected JSON with order and amount"})
        with closing(connect()) as db:
            self.answer(*payments.pay(db, account, key, order, amount))

    def settle(self, body: bytes) -> None:
        if not is_signed(self.headers, body):
            return self.answer(401, {"error": "the signature is wrong or too old"})
        record = json.loads(body)["data"]
        account, key = record["labels"].get("caller"), record["labels"].get("key")
        # The same key under another rule is another request.
        if record["rule"] != "payments" or not (account and key):
            return self.answer(404, {"error": "not a payment"})
        with closing(connect()) as db:
            self.answer(*payments.settle(db, account, key), settles=True)

    def answer(self, status: int, value: dict[str, object], settles: bool = False) -> None:
        body = json.dumps(value).encode() + b"\n"
        try:
            self.send_response(status)
            self.send_header("content-type", "application/json")
            self.send_header("content-length", str(len(body)))
            if settles:
                self.send_header("x-idempotency-control", "outcome=complete")
            self.end_headers()
            self.wfile.write(body)
        except ConnectionError:
            pass  # Envoy or `settle` has stopped waiting. The row has the outcome.

    def log_request(self, code: object = None, size: object = None) -> None:
        """`idempotency run` prints a line for each request."""


class Server(ThreadingHTTPServer):
    request_queue_size = 256


def is_signed(headers: Message, body: bytes) -> bool:
    """Verifies the signature and the timestamp of Standard Webhooks."""
    timestamp = headers.get("webhook-timestamp", "")
    if not re.fullmatch("[0-9]{1,12}", timestamp) or abs(time.time() - int(timestamp)) > MAX_AGE_SECONDS:
        return False
    signed = f"{headers.get('webhook-id', '')}.{timestamp}.".encode() + body
    expected = b"v1," + base64.b64encode(hmac.digest(SECRET, signed, "sha256"))
    return any(hmac.compare_digest(given, expected) for given in headers.get("webhook-signature", "").encode().split())


def connect() -> sqlite3.Connection:
    db = sqlite3.connect("payments.db", timeout=30)
    # A pending row must also survive a loss of power.
    db.execute("PRAGMA synchronous = FULL")
    return db


def main() -> None:
    with closing(connect()) as db:
        db.execute("PRAGMA journal_mode = WAL")
        db.execute(payments.SCHEMA)
    Server(("127.0.0.1", int(os.environ.get("PORT", "8080"))), Handler).serve_forever()


if __name__ == "__main__":
    main()
