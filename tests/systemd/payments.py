"""Sends payments through Envoy, and counts how often the service ran them."""

import http.client
import uuid
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import NamedTuple

from checks import expect, until
from machine import Machine

ENVOY_PORT = 10000
ADMIN_SOCKET = "/run/envoy-idempotency/admin.sock"
NO_RESPONSE = 0


class Response(NamedTuple):
    status: int
    body: str


def send(method: str, path: str, headers: dict[str, str], port: int = ENVOY_PORT) -> Response:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        try:
            connection.request(method, path, headers=headers)
            response = connection.getresponse()
            return Response(response.status, response.read().decode())
        except (OSError, http.client.HTTPException) as error:
            return Response(NO_RESPONSE, str(error))


def ask_admin(machine: Machine, path: str) -> str:
    return machine.run(f"curl -fsS --unix-socket {ADMIN_SOCKET} http://localhost{path}")


def new_key() -> str:
    return str(uuid.uuid4())


def pay(key: str, path: str = "/payments") -> Response:
    return send("POST", path, {"x-account-id": "alice", "Idempotency-Key": key})


def await_service() -> None:
    until("the service answers through Envoy", lambda: send("GET", "/healthz", {}).status == 200)


def runs(machine: Machine) -> Counter[str]:
    log = machine.path("/var/lib/shop/runs")
    return Counter(log.read_text().split() if log.exists() else [])


def expect_one_run(machine: Machine, key: str, first: Response, path: str = "/payments") -> None:
    """Retries the request. Each run has its own body, so an equal response is a replay."""
    retry = pay(key, path)
    count = runs(machine)[key]
    expect(first.status == 201 and retry == first and count == 1, f"{path} ran {count} times: it got {first}, and its retry {retry}")


@contextmanager
def running_payments(machine: Machine) -> Iterator[dict[str, Response]]:
    """Holds three payments at the service until the block ends. The result then has the response for each key."""
    keys = [new_key() for _ in range(3)]
    responses: dict[str, Response] = {}
    hold = machine.path("/var/lib/shop/hold")
    hold.touch()

    with ThreadPoolExecutor(len(keys)) as clients:
        pending = clients.map(pay, keys)
        try:
            until("the payments run", lambda: all(key in runs(machine) for key in keys))
            yield responses
        finally:
            hold.unlink()
        responses.update(zip(keys, pending, strict=True))
