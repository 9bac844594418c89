"""A service for gunicorn that notes the key of each payment in the file `ledger` of its folder.

A payment waits while the file `hold` exists, and /healthz fails while the file `unhealthy` does.
The file `slow` delays the start, and the file `broken` makes it crash. In both cases gunicorn already listens.
"""

import pathlib
import time

if pathlib.Path("slow").exists():
    time.sleep(2)

if pathlib.Path("broken").exists():
    time.sleep(0.5)
    raise ImportError("this release is broken")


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
