"""Sends orders and GETs to both services during an event, and counts the payments in the services' own ledgers."""

import contextlib
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial

from checks import expect
from orders import (
    PATIENT_RETRIES,
    Call,
    Calls,
    Response,
    new_key,
    pay,
    send,
    steady_calls,
    with_retries,
)
from site_copy import SERVICES, Site


@dataclass
class Load:
    """The calls to each service, by their keys."""

    orders: dict[str, dict[str, Call]] = field(default_factory=dict)
    gets: dict[str, dict[str, Call]] = field(default_factory=dict)

    def __str__(self) -> str:
        orders = [order for by_key in self.orders.values() for order in by_key.values()]
        longest = max(order.ended_at - order.started_at for order in orders)
        most_attempts = max(order.attempts for order in orders)
        return f"{len(orders)} orders, of which the slowest took {longest:.1f} s, with at most {most_attempts - 1} retries"


@contextlib.contextmanager
def under_load(site: Site, retries: Sequence[float]) -> Iterator[Load]:
    """The result is filled in after the block, and every order must have been paid once by then."""
    load = Load()
    with contextlib.ExitStack() as stack:
        orders = {service: stack.enter_context(steady_calls(partial(order, site, service), retries)) for service in SERVICES}
        gets = {service: stack.enter_context(steady_calls(partial(get, site, service), retries)) for service in SERVICES}
        yield load

    load.orders = {service: results(calls) for service, calls in orders.items()}
    load.gets = {service: results(calls) for service, calls in gets.items()}
    expect_all_paid_once(site, load)


def order(site: Site, service: str, key: str) -> Response:
    return pay(site.port, key, f"{SERVICES[service]}?delay=1")


def get(site: Site, service: str, _key: str) -> Response:
    return send(site.port, "GET", SERVICES[service], {})


def results(calls: Calls) -> dict[str, Call]:
    return {key: call.result() for key, call in calls.items()}


def expect_all_paid_once(site: Site, load: Load) -> None:
    for service, orders in load.orders.items():
        ledger = site.ledger(service)
        outcomes = Counter((call.response.status, ledger[key]) for key, call in orders.items())
        expect(set(outcomes) == {(201, 1)}, f"the orders of {service} by status and runs are {dict(outcomes)}")


def expect_all_replayed(site: Site, load: Load) -> None:
    """Each run has its own body, so an equal response is a replay."""
    for service, orders in load.orders.items():
        for key, call in orders.items():
            retry = order(site, service, key)
            expect(retry == call.response, f"an order got {call.response}, and its retry {retry}")
    expect_all_paid_once(site, load)


def expect_served(load: Load, service: str) -> None:
    outcomes = Counter((call.response.status, call.attempts) for call in load.gets[service].values())
    expect(set(outcomes) <= {(200, 1), (200, 2)}, f"the GETs to {service} by status and attempts are {dict(outcomes)}")


def runs_of_a_retried_request(site: Site, path: str) -> int:
    key = new_key()
    for _ in range(2):
        response = with_retries(lambda: pay(site.port, key, path), PATIENT_RETRIES).response
        expect(response.status == 201, f"{path} got {response}")
    return site.ledger()[key]
