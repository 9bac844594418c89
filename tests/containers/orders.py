"""A steady stream of orders from clients that retry as an SDK does."""

import http.client
import threading
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import NamedTuple

from checks import until

ORDERS_PER_SECOND = 10
# About ten payments are running at any moment, so each stop meets some.
PAYMENTS = "/payments?delay=1"
RETRY_SECONDS = 1
GIVE_UP_SECONDS = 120
MAX_CLIENTS = ORDERS_PER_SECOND * GIVE_UP_SECONDS
NO_RESPONSE = 0
RETRIED_STATUSES = {NO_RESPONSE, 409, 502, 503, 504}


class Response(NamedTuple):
    status: int
    body: str


class Order(NamedTuple):
    response: Response
    attempts: int


Orders = dict[str, Future[Order]]


def new_key() -> str:
    return str(uuid.uuid4())


def pay(port: int, key: str, path: str = PAYMENTS) -> Response:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        try:
            connection.request("POST", path, headers={"x-account-id": "alice", "Idempotency-Key": key})
            response = connection.getresponse()
            return Response(response.status, response.read().decode())
        except (OSError, http.client.HTTPException) as error:
            return Response(NO_RESPONSE, str(error))


def pay_with_retries(port: int, key: str, path: str = PAYMENTS) -> Order:
    deadline = time.monotonic() + GIVE_UP_SECONDS
    order = Order(pay(port, key, path), 1)
    while order.response.status in RETRIED_STATUSES and time.monotonic() < deadline:
        time.sleep(RETRY_SECONDS)
        order = Order(pay(port, key, path), order.attempts + 1)
    return order


@contextmanager
def steady_orders(port: int) -> Iterator[Orders]:
    """Places orders from before the block until after it, and then waits for their responses."""
    orders: Orders = {}
    ended = threading.Event()

    with ThreadPoolExecutor(MAX_CLIENTS) as clients:

        def place_orders() -> None:
            while not ended.wait(1 / ORDERS_PER_SECOND):
                key = new_key()
                orders[key] = clients.submit(pay_with_retries, port, key)

        placing = clients.submit(place_orders)
        try:
            await_new_order(orders)
            yield orders
            await_new_order(orders)
        finally:
            ended.set()
            placing.result()


def await_new_order(orders: Orders) -> None:
    earlier = len(orders)
    until("a new order has ended", lambda: any(order.done() for order in list(orders.values())[earlier:]))
