"""Follows docs/deploy/compose.md in a copy of its example, and counts the payments in the service's own ledger."""

import contextlib
import os
import re
import shutil
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from checks import Failure, expect, until
from engine import ROOT, Engine, Project, free_ports
from orders import Order, new_key, pay, pay_with_retries, steady_orders

PAGE = "docs/deploy/compose.md"
EXAMPLE = ROOT / "examples/compose"
RESTART_SERVICE = ROOT / "deploy/restart/restart-service.sh"
# What Git ignores there, because a reader who has practiced leaves it behind.
GENERATED = shutil.ignore_patterns("password", "idempotency.*", "protected.yaml", "store-token")
REFUND_RULE = """\
- name: refunds
  match: { methods: [POST], path: { prefix: /refunds } }
"""


class Shop(NamedTuple):
    project: Project
    port: int
    admin_port: int

    @property
    def settings(self) -> Path:
        return self.project.folder / "envoy/idempotency.yaml"

    def follow(self, step: str) -> str:
        return self.project.shell(block(step))

    def apply(self) -> None:
        self.follow("apply")
        until("Envoy answers", lambda: pay(self.port, new_key(), "/payments").status == 201)

    def ledger(self) -> Counter[str]:
        return Counter(self.project.compose("exec", "shop", "cat", "/var/lib/shop/ledger").split())


def the_page_leads_to_a_proxy_that_pays_each_order_once(engine: Engine) -> str:
    events: list[Callable[[Shop], None]] = [
        deploy_a_new_image,
        change_a_rule,
        restart_envoy,
        go_down_and_up,
        switch_the_pause_on,
        deploy_during_a_pause,
    ]
    orders: dict[str, Order] = {}

    with example(engine) as shop:
        go_to_production(shop)
        for event in events:
            with steady_orders(shop.port) as placed:
                event(shop)
            ended = {key: order.result() for key, order in placed.items()}

            expect_all_paid_once(shop, ended, event.__name__)
            retried = sum(order.attempts > 1 for order in ended.values())
            print(f"  {event.__name__}: {len(ended)} orders, of which {retried} were retried", flush=True)
            orders.update(ended)

        expect_all_replayed(shop, orders)
        expect_all_paid_once(shop, orders, "a late retry")
    return f"{len(orders)} orders through {len(events)} events: none lost, blocked or paid twice"


def the_page_shows_the_settings_of_the_example(_: Engine) -> str:
    shown = [line.partition("#")[0].rstrip() for line in block("envoy").splitlines()]
    tested = (EXAMPLE / "compose.yaml").read_text().partition("\n  shop:")[0].splitlines()

    untested = [line for line in shown if line not in tested]
    expect(not untested, f"the example lacks {untested}")
    return f"{len(shown)} lines"


@contextlib.contextmanager
def example(engine: Engine) -> Iterator[Shop]:
    port, admin_port = free_ports(2)
    with tempfile.TemporaryDirectory() as temporary:
        folder = shutil.copytree(EXAMPLE, Path(temporary, "shop"), ignore=GENERATED)
        replace(folder / "compose.yaml", "1000:1000", f"{os.getuid()}:{os.getgid()}")
        replace(folder / "compose.yaml", "127.0.0.1:10000:", f"127.0.0.1:{port}:")
        replace(folder / "compose.yaml", "127.0.0.1:9901:", f"127.0.0.1:{admin_port}:")

        with engine.project(folder) as project:
            yield Shop(project, port, admin_port)


def go_to_production(shop: Shop) -> None:
    shop.follow("start")
    expect(runs_of_a_retried_request(shop, "/payments") == 2, "shadow mode didn't forward a retry")
    shop.follow("shadow")

    shop.follow("enforce")
    shop.apply()
    report = shop.follow("verify")
    expect(" 0 fail" in report, f"`verify` printed {report}")


def deploy_a_new_image(shop: Shop) -> None:
    with new_version(shop):
        shop.follow("deploy")


def change_a_rule(shop: Shop) -> None:
    expect(runs_of_a_retried_request(shop, "/refunds") == 2, "refunds were protected without a rule")

    with shop.settings.open("a") as settings:
        settings.write(REFUND_RULE)
    shop.apply()

    expect(runs_of_a_retried_request(shop, "/refunds") == 1, "the new rule has no effect")


def restart_envoy(shop: Shop) -> None:
    shop.project.compose("restart", "envoy")


def go_down_and_up(shop: Shop) -> None:
    shop.project.compose("down")
    shop.project.compose("up", "-d")


def switch_the_pause_on(shop: Shop) -> None:
    replace(shop.settings, "\nenvoy:\n", f"\nenvoy:\n  {block('admin-layer')}")
    shop.apply()


def deploy_during_a_pause(shop: Shop) -> None:
    script = block("pause").replace("restart-service", f"'{RESTART_SERVICE}'").replace(":9901", f":{shop.admin_port}")
    start_time = "docker inspect --format '{{.State.StartedAt}}' " + shop.project.container("envoy")
    started = shop.project.shell(start_time)

    with new_version(shop):
        shop.project.shell(script)

    expect(shop.project.shell(start_time) == started, "Envoy has restarted")


@contextlib.contextmanager
def new_version(shop: Shop) -> Iterator[None]:
    """Changes the service's code, and expects that the block deploys it."""
    version = new_key()
    with (shop.project.folder / "shop/shop.py").open("a") as code:
        code.write(f"# {version}\n")

    yield
    expect(version in shop.project.compose("exec", "shop", "cat", "/srv/shop.py"), "the service still has its old code")


def runs_of_a_retried_request(shop: Shop, path: str) -> int:
    key = new_key()
    for _ in range(2):
        response = pay_with_retries(shop.port, key, path).response
        expect(response.status == 201, f"{path} got {response}")
    return shop.ledger()[key]


def expect_all_paid_once(shop: Shop, orders: dict[str, Order], event: str) -> None:
    ledger = shop.ledger()
    outcomes = Counter((order.response.status, ledger[key]) for key, order in orders.items())
    expect(set(outcomes) == {(201, 1)}, f"after {event}, the orders by status and runs are {dict(outcomes)}")


def expect_all_replayed(shop: Shop, orders: dict[str, Order]) -> None:
    """Each run has its own body, so an equal response is a replay."""
    for key, order in orders.items():
        retry = pay(shop.port, key)
        expect(retry == order.response, f"an order got {order.response}, and its retry {retry}")


def block(step: str) -> str:
    """The block of code that follows `<!-- compose: STEP -->`."""
    found = re.search(rf"<!-- compose: {step} -->\n```\w+\n((?:.*\n)*?)```", (ROOT / PAGE).read_text())
    if not found:
        raise Failure(f"{PAGE} has no block {step!r}")
    return found[1]


def replace(file: Path, old: str, new: str) -> None:
    text = file.read_text()
    expect(old in text, f"{file.name} lacks {old!r}")
    file.write_text(text.replace(old, new))
