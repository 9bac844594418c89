"""Stands in for Stripe: signs an event, and delivers it to port 10000."""

import argparse
import hmac
import json
import time
from http.client import HTTPConnection


def deliver(event_id: str, secret: str) -> None:
    payment = {"id": "pi_1", "object": "payment_intent", "amount": 1200, "currency": "eur"}
    event = {"id": event_id, "object": "event", "type": "payment_intent.succeeded", "data": {"object": payment}}
    body, now = json.dumps(event, indent=2), int(time.time())
    signature = hmac.new(secret.encode(), f"{now}.{body}".encode(), "sha256").hexdigest()
    headers = {"content-type": "application/json; charset=utf-8", "stripe-signature": f"t={now},v1={signature}"}

    connection = HTTPConnection("127.0.0.1", 10000)
    connection.request("POST", "/hooks/stripe", body, headers)
    response = connection.getresponse()
    note = " (replayed)" if response.getheader("idempotent-replayed") else ""
    print(f"{response.status} {response.read().decode().strip()}{note}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("event_id")
    parser.add_argument("--secret", default="whsec_example")
    arguments = parser.parse_args()
    deliver(arguments.event_id, arguments.secret)
