"""Steady traffic from clients that retry as an SDK does."""

import http.client
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import NamedTuple

from checks import until

CALLS_PER_SECOND = 5
# About five payments are running at any moment, so each stop meets some.
PAYMENTS = "/payments?delay=1"
# The seconds before each retry.
TWO_QUICK_RETRIES = (0.5, 1.0)
PATIENT_RETRIES = (1.0,) * 120
MAX_CLIENTS = CALLS_PER_SECOND * len(PATIENT_RETRIES)
NO_RESPONSE = 0
RETRIED_STATUSES = {NO_RESPONSE, 409, 502, 503, 504}


class Response(NamedTuple):
    status: int
    body: str


class Call(NamedTuple):
    """The last response to a request and its retries."""

    response: Response
    attempts: int
    started_at: float
    ended_at: float


Calls = dict[str, Future[Call]]


def new_key() -> str:
    return str(uuid.uuid4())


def send(port: int, method: str, path: str, headers: dict[str, str]) -> Response:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        try:
            connection.request(method, path, headers=headers)
            response = connection.getresponse()
            return Response(response.status, response.read().decode())
        except (OSError, http.client.HTTPException) as error:
            return Response(NO_RESPONSE, str(error))


def pay(port: int, key: str, path: str = PAYMENTS) -> Response:
    return send(port, "POST", path, {"x-account-id": "alice", "Idempotency-Key": key})


def with_retries(request: Callable[[], Response], pauses: Sequence[float]) -> Call:
    started_at = time.monotonic()
    response = request()
    attempts = 1

    for pause in pauses:
        if response.status not in RETRIED_STATUSES:
            break
        time.sleep(pause)
        response = request()
        attempts += 1
    return Call(response, attempts, started_at, time.monotonic())


@contextmanager
def steady_calls(request: Callable[[str], Response], pauses: Sequence[float]) -> Iterator[Calls]:
    """Calls `request` with new keys from before the block until after it, and then waits for the responses."""
    calls: Calls = {}
    ended = threading.Event()

    with ThreadPoolExecutor(MAX_CLIENTS) as clients:

        def call(key: str) -> Call:
            return with_retries(lambda: request(key), pauses)

        def keep_calling() -> None:
            while not ended.wait(1 / CALLS_PER_SECOND):
                key = new_key()
                calls[key] = clients.submit(call, key)

        calling = clients.submit(keep_calling)
        try:
            await_new_call(calls)
            yield calls
            await_new_call(calls)
        finally:
            ended.set()
            calling.result()


def await_new_call(calls: Calls) -> None:
    earlier = len(calls)
    until("a new call has ended", lambda: any(call.done() for call in list(calls.values())[earlier:]))
