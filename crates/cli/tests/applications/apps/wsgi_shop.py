"""A service for gunicorn that notes the key of each payment in the file `ledger` of its folder.

A payment or a crash waits while the file `hold` exists, and /healthz fails while the file `unhealthy` does.
The file `slow` delays the start, and the file `broken` makes it crash. In both cases gunicorn already listens.
After its charge, /payments/nested makes a second payment at the address in the file `front`, and passes the answer on.
"""

import http.client
import pathlib
import time


def wait_while_held():
    while pathlib.Path("hold").exists():
        time.sleep(0.01)


if pathlib.Path("slow").exists():
    time.sleep(2)

if pathlib.Path("broken").exists():
    time.sleep(0.5)
    wait_while_held()
    raise ImportError("this release is broken")


def application(environ, start_response):
    if environ["PATH_INFO"] == "/healthz":
        status = "503 Service Unavailable" if pathlib.Path("unhealthy").exists() else "200 OK"
    elif environ["PATH_INFO"] == "/payments/nested":
        pay(environ)
        return pass_on_second_payment(environ, start_response)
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
    wait_while_held()


def pass_on_second_payment(environ, start_response):
    headers = {
        "idempotency-key": environ["HTTP_IDEMPOTENCY_KEY"] + "-second",
        "x-account-id": environ["HTTP_X_ACCOUNT_ID"],
    }
    connection = http.client.HTTPConnection(pathlib.Path("front").read_text())
    connection.request("POST", "/payments", "amount=1", headers)
    response = connection.getresponse()

    start_response(f"{response.status} {response.reason}", response.getheaders())
    return [response.read()]
