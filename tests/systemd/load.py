"""A steady stream of orders, by default from clients that give up after two quick retries."""

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager

from checks import expect, until
from machine import Machine
from payments import NO_RESPONSE, Response, expect_one_run, new_key, pay

ORDERS_PER_SECOND = 5
RETRY_DELAYS = [0.5, 1.0]
MAX_CLIENTS = 400

Orders = dict[str, Future[Response]]


def pay_with_retries(key: str) -> Response:
    for delay in RETRY_DELAYS:
        response = pay(key)
        if response.status not in (NO_RESPONSE, 409) and response.status < 500:
            return response
        time.sleep(delay)
    return pay(key)


@contextmanager
def steady_orders(client: Callable[[str], Response] = pay_with_retries) -> Iterator[Orders]:
    """Places orders during the block, and then waits for their responses."""
    orders: Orders = {}
    ended = threading.Event()

    with ThreadPoolExecutor(MAX_CLIENTS) as clients:

        def place_orders() -> None:
            while not ended.wait(1 / ORDERS_PER_SECOND):
                key = new_key()
                orders[key] = clients.submit(client, key)

        placing = clients.submit(place_orders)
        try:
            await_new_order(orders)
            yield orders
        finally:
            ended.set()
            placing.result()


def await_new_order(orders: Orders) -> None:
    earlier = len(orders)
    until("a new order has ended", lambda: any(order.done() for order in list(orders.values())[earlier:]))


def expect_all_paid_once(machine: Machine, orders: Orders) -> None:
    statuses = Counter(order.result().status for order in orders.values())
    expect(set(statuses) == {201}, f"the orders ended with {dict(statuses)}")
    for key, order in orders.items():
        expect_one_run(machine, key, order.result())
