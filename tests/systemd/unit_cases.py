"""The units of Envoy and of the store service, through reboots and changes. Each case returns what it has measured."""

import os
import time

from checks import expect, until
from guide import SETTINGS, SQL_PAGE, STORE_UNITS, block, protect_and_restart
from load import await_new_order, expect_all_paid_once, steady_orders
from machine import Machine
from payments import (
    ADMIN_PORT,
    NO_RESPONSE,
    await_service,
    expect_one_run,
    new_key,
    pay,
    running_payments,
    runs,
    send,
)

ENVOY = "envoy-idempotency.service"
STORE_SERVICE = "envoy-idempotency-store.service"
DATABASE = STORE_UNITS["postgres"]


def payments_that_run_during_a_reboot_are_replayed(machine: Machine) -> str:
    with running_payments(machine) as responses:
        began = time.monotonic()
        machine.run("systemctl reboot")
        await_drain(machine)
    machine.await_shutdown()
    seconds = time.monotonic() - began

    machine.boot()
    await_service()
    for key, response in responses.items():
        expect_one_run(machine, key, response)
    expect(seconds < 60, f"the shutdown took {seconds:.0f} s")
    return f"{len(responses)} payments, and a shutdown of {seconds:.1f} s"


def a_newly_covered_refund_runs_once(machine: Machine) -> str:
    uncovered = new_key()
    pay(uncovered, "/refunds")
    pay(uncovered, "/refunds")
    expect(runs(machine)[uncovered] == 2, "a refund must run twice before it is covered")

    with machine.path(SETTINGS).open("a") as settings:
        settings.write("- { name: refunds, match: { methods: [POST], path: { prefix: /refunds } } }\n")
    protect_and_restart(machine)

    covered = new_key()
    expect_one_run(machine, covered, pay(covered, "/refunds"), "/refunds")
    return "2 runs before the change, and 1 after it"


def a_restart_of_envoy_applies_a_new_store_limit(machine: Machine) -> str:
    limit = 7 << 30
    machine.run(f"sed -i '/^envoy:/a\\  store_limit: 7GiB' {SETTINGS}; idempotency protect {SETTINGS}")

    with running_payments(machine) as responses:
        machine.run(f"systemctl restart --no-block {ENVOY}")
        await_drain(machine)
    await_service()

    for key, response in responses.items():
        expect_one_run(machine, key, response)
    until("the store service has the new limit", lambda: f"store_bytes_limit: {limit}\n" in send("GET", "/stats", {}, ADMIN_PORT).body)
    return f"{len(responses)} running payments replayed"


def a_stop_of_the_store_service_refuses_payments_but_blocks_none(machine: Machine) -> str:
    refused = new_key()
    with running_payments(machine) as responses:
        machine.run(f"systemctl stop {STORE_SERVICE}")
        expect_refusal(machine, refused)
        machine.run(f"systemctl start {STORE_SERVICE}")

    expect_recovery(machine, refused)
    for key, response in responses.items():
        expect_one_run(machine, key, response)
    return f"{len(responses)} running payments replayed"


def envoy_starts_while_the_database_is_down(machine: Machine) -> str:
    machine.run(f"systemctl stop {ENVOY} {STORE_SERVICE} {DATABASE}; systemctl start {ENVOY}")
    await_service()
    key = new_key()
    expect_refusal(machine, key)

    machine.run(f"systemctl start {DATABASE}")
    began = time.monotonic()
    expect_recovery(machine, key)
    return f"payments ran {time.monotonic() - began:.1f} s after the database's start"


def a_new_password_refuses_no_payment_and_works_after_a_restart_of_the_database(machine: Machine) -> str:
    folder = os.path.dirname(SETTINGS)
    machine.run("cp password /root/old-password", folder)

    with steady_orders(pay) as orders:
        machine.run(block("systemd: new password", page=SQL_PAGE), folder)
        await_new_order(orders)
        with running_payments(machine) as responses:
            machine.run(block("systemd: apply password", page=SQL_PAGE))
        await_new_order(orders)

    login = "PGPASSWORD=$(cat /root/old-password) psql postgres://idempotency@127.0.0.1/payments -c '' 2>&1 || true"
    expect("authentication failed" in machine.run(login), "the old password still works")
    expect_all_paid_once(machine, orders)

    # Only a new connection needs the new password.
    machine.run(f"systemctl restart {DATABASE}")
    expect_recovery(machine, new_key())
    for key, response in responses.items():
        expect_one_run(machine, key, response)
    return f"{len(orders)} orders paid at their first attempt, and {len(responses)} running payments replayed"


def await_drain(machine: Machine) -> None:
    """Forces the race: a store that doesn't wait for Envoy has stopped when this returns."""

    def running_jobs() -> set[str]:
        jobs = [line.split() for line in machine.run("systemctl list-jobs --no-legend --full").splitlines()]
        return {unit for _, unit, _, state in jobs if state == "running"}

    until("Envoy has closed its port", lambda: send("GET", "/healthz", {}).status == NO_RESPONSE)
    until("all other units have stopped, or wait for Envoy", lambda: running_jobs() == {ENVOY})


def expect_refusal(machine: Machine, key: str) -> None:
    response = pay(key)
    count = runs(machine)[key]
    expect(response.status == 503 and count == 0, f"expected 503 and no run, but got {response} and {count}")


def expect_recovery(machine: Machine, key: str) -> None:
    until("the refused payment is accepted", lambda: pay(key).status not in (409, 503))
    expect_one_run(machine, key, pay(key))
