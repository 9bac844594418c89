"""A service for gunicorn that notes the key of each payment in the file `ledger` of its folder.

A payment waits while the file `hold` exists, and /healthz fails while the file `unhealthy` does.
"""

import pathlib
import time


def application(environ, start_response):
    if environ["PATH_INFO"] == "/healthz":
        status = "503 Service Unavailable" if pathlib.Path("unhealthy").exists() else "200 OK"
    else:
        pay(environ)
        status = "201 Created"

    start_response(status, [("content-length", "0")])
    return []


def pay(environ):
    environ["wsgi.input"].read()
    with open("ledger", "a") as ledger:
        ledger.write(environ["HTTP_IDEMPOTENCY_KEY"] + "\n")

    time.sleep(0.05)
    while pathlib.Path("hold").exists():
        time.sleep(0.01)
