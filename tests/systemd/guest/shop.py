"""A payment service for gunicorn that logs each run. The test controls it by files in its state folder."""

import time
import uuid
from pathlib import Path
from wsgiref.types import StartResponse, WSGIEnvironment

STATE = Path("/var/lib/shop")
LOAD_SECONDS = 1
PAYMENT_SECONDS = 0.2

# gunicorn already listens while a real application loads, so a failure here loses the requests in its queue.
time.sleep(LOAD_SECONDS)
if (STATE / "broken").exists():
    raise RuntimeError("this is a bad deploy")


def application(request: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
    if request["REQUEST_METHOD"] != "POST":
        start_response("200 OK", [])
        return [b"ok"]

    request["wsgi.input"].read()
    with (STATE / "runs").open("a") as runs:
        runs.write(request["HTTP_IDEMPOTENCY_KEY"] + "\n")

    time.sleep(PAYMENT_SECONDS)
    while (STATE / "hold").exists():
        time.sleep(0.05)

    start_response("201 Created", [])
    return [uuid.uuid4().hex.encode()]
