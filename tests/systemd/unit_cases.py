"""The unit of `run`, and those of Envoy and of the store service, through reboots and changes. Each case returns what it has measured."""

import os
import re
import time
from concurrent.futures import ThreadPoolExecutor

from checks import expect, until
from guide import (
    REFERENCE,
    ROOT,
    RUN,
    SETTINGS,
    SQL_PAGE,
    STORE_UNITS,
    TWO_UNITS,
    block,
    install_unit,
    installed_store,
    installed_units,
    protect_and_restart,
)
from load import await_new_order, expect_all_paid_once, steady_orders
from machine import Machine
from payments import (
    NO_RESPONSE,
    ask_admin,
    await_service,
    expect_one_run,
    new_key,
    pay,
    running_payments,
    runs,
    send,
)

STORE_SERVICE = "envoy-idempotency-store.service"
PROBES_PORT = 9001
DATABASE = STORE_UNITS["postgres"]
OLD_PASSWORD = "/run/old-password"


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
    expect_uncovered(machine, "refunds")

    add_rule(machine, "refunds")
    protect_and_restart(machine)

    expect_covered(machine, "refunds")
    return "2 runs before the change, and 1 after it"


def a_restart_of_envoy_applies_a_new_store_limit(machine: Machine) -> str:
    limit = 7 << 30
    machine.run(f"sed -i '/^envoy:/a\\  store_limit: 7GiB' {SETTINGS}; idempotency protect {SETTINGS}")

    with running_payments(machine) as responses:
        machine.run(f"systemctl restart --no-block {installed_units(machine).envoy}")
        await_drain(machine)
    await_service()

    for key, response in responses.items():
        expect_one_run(machine, key, response)
    until("the store service has the new limit", lambda: f"store_bytes_limit: {limit}\n" in ask_admin(machine, "/stats"))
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
    machine.run(f"systemctl stop 'envoy-idempotency*' {DATABASE}; systemctl start {installed_units(machine).envoy}")
    await_service()
    key = new_key()
    expect_refusal(machine, key)

    machine.run(f"systemctl start {DATABASE}")
    began = time.monotonic()
    expect_recovery(machine, key)
    return f"payments ran {time.monotonic() - began:.1f} s after the database's start"


def a_new_password_refuses_no_payment_and_works_after_a_restart_of_the_database(machine: Machine) -> str:
    folder = os.path.dirname(SETTINGS)
    machine.run(f"cp password {OLD_PASSWORD}", folder)

    with steady_orders(pay) as orders:
        machine.run(block("systemd: new password", page=SQL_PAGE), folder)
        await_new_order(orders)
        with running_payments(machine) as responses:
            machine.run(block("systemd: apply password with two units", page=SQL_PAGE))
        await_new_order(orders)

    expect_old_password_is_refused(machine)
    expect_all_paid_once(machine, orders)

    # Only a new connection needs the new password.
    machine.run(f"systemctl restart {DATABASE}")
    expect_recovery(machine, new_key())
    for key, response in responses.items():
        expect_one_run(machine, key, response)
    return f"{len(orders)} orders paid at their first attempt, and {len(responses)} running payments replayed"


def a_new_password_blocks_no_payment_and_works_after_the_restart_of_run(machine: Machine) -> str:
    folder = os.path.dirname(SETTINGS)
    machine.run(f"cp password {OLD_PASSWORD}", folder)

    with steady_orders(pay) as orders:
        machine.run(block("systemd: new password", page=SQL_PAGE), folder)
        await_new_order(orders)
    with ThreadPoolExecutor(1) as terminal, running_payments(machine) as responses:
        restart = terminal.submit(machine.run, block("systemd: apply password", page=SQL_PAGE))
        await_drain(machine)
    restart.result()
    await_service()

    expect_old_password_is_refused(machine)
    expect_recovery(machine, new_key())
    expect_all_paid_once(machine, orders)
    for key, response in responses.items():
        expect_one_run(machine, key, response)
    return f"{len(orders)} orders paid at their first attempt, and {len(responses)} running payments replayed"


def the_unit_comes_back_after_a_crash_of_envoy(machine: Machine) -> str:
    key = new_key()
    response = pay(key)
    until("the result is stored", lambda: pay(key) == response)

    run = machine.unit_property(RUN.envoy, "MainPID")
    machine.run(f"kill -KILL {children_of_run(machine)['envoy']}")
    until("systemd has restarted the unit", lambda: machine.unit_property(RUN.envoy, "MainPID") not in ("0", run))
    await_service()

    expect_recovery(machine, new_key())
    expect_one_run(machine, key, response)
    return "an earlier payment replayed"


def a_signal_for_the_logs_restarts_nothing(machine: Machine) -> str:
    command = re.findall(r"`(systemctl kill .*?)`", (ROOT / REFERENCE).read_text())[0]
    children = children_of_run(machine)

    machine.run(command)
    until("Envoy has got the signal", lambda: "caught SIGUSR1" in machine.run(f"journalctl --unit {RUN.envoy} --lines 50"))
    key = new_key()
    expect_one_run(machine, key, pay(key))
    expect(children_of_run(machine) == children, "a child of run has ended")
    return f"{' and '.join(children)} kept running"


def the_options_of_run_open_its_probes(machine: Machine) -> str:
    options = re.findall(r"`(RUN_OPTIONS=.*?)`", (ROOT / REFERENCE).read_text())[0]
    machine.run(f"(umask 077; echo '{options}' > /etc/envoy-idempotency/environment)")
    protect_and_restart(machine)

    until("Envoy and the store service are ready", lambda: send("GET", "/readyz", {}, PROBES_PORT).status == 200)
    expect("envoy_server_live" in send("GET", "/metrics", {}, PROBES_PORT).body, "Envoy's metrics are missing")
    key = new_key()
    expect_one_run(machine, key, pay(key))
    return f"with {options}"


def the_switch_to_run_replays_running_payments(machine: Machine) -> str:
    install_unit(machine, installed_store(machine), RUN)

    with ThreadPoolExecutor(1) as terminal, running_payments(machine) as responses:
        switch = terminal.submit(machine.run, block("systemd: switch", page=REFERENCE))
        await_drain(machine, TWO_UNITS.envoy)
    switch.result()
    await_service()

    expect_recovery(machine, new_key())
    for key, response in responses.items():
        expect_one_run(machine, key, response)
    active = machine.run("systemctl list-units --state active --plain --no-legend 'envoy-idempotency*' | cut -d ' ' -f 1").split()
    expect(active == [RUN.envoy], f"these units are active: {active}")
    return f"{len(responses)} running payments replayed"


def add_rule(machine: Machine, name: str, file: str = SETTINGS) -> None:
    """Covers the path /NAME in the settings."""
    with machine.path(file).open("a") as settings:
        settings.write(f"- {{ name: {name}, match: {{ methods: [POST], path: {{ prefix: /{name} }} }} }}\n")


def expect_uncovered(machine: Machine, name: str) -> None:
    key = new_key()
    pay(key, f"/{name}")
    pay(key, f"/{name}")
    count = runs(machine)[key]
    expect(count == 2, f"/{name} ran {count} times, although no rule covers it yet")


def expect_covered(machine: Machine, name: str) -> None:
    key = new_key()
    expect_one_run(machine, key, pay(key, f"/{name}"), f"/{name}")


def children_of_run(machine: Machine) -> dict[str, str]:
    """The ID of each child process, by the name of its program."""
    run = machine.unit_property(RUN.envoy, "MainPID")
    children = machine.run(f"grep -ls '^PPid:\t{run}$' /proc/[0-9]*/status | cut -d / -f 3 || true").split()
    return {machine.run(f"cat /proc/{child}/comm").strip(): child for child in children}


def expect_old_password_is_refused(machine: Machine) -> None:
    login = f"PGPASSWORD=$(cat {OLD_PASSWORD}) psql postgres://idempotency@127.0.0.1/payments -c '' 2>&1 || true"
    expect("authentication failed" in machine.run(login), "the old password still works")


def await_drain(machine: Machine, unit: str | None = None) -> None:
    """Forces the race: a store that doesn't wait for Envoy has stopped when this returns."""
    draining = unit or installed_units(machine).envoy

    def running_jobs() -> set[str]:
        jobs = [line.split() for line in machine.run("systemctl list-jobs --no-legend --full").splitlines()]
        return {unit for _, unit, _, state in jobs if state == "running"}

    until("Envoy has closed its port", lambda: send("GET", "/healthz", {}).status == NO_RESPONSE)
    until("all other units have stopped, or wait for Envoy", lambda: running_jobs() == {draining})


def expect_refusal(machine: Machine, key: str) -> None:
    response = pay(key)
    count = runs(machine)[key]
    expect(response.status == 503 and count == 0, f"expected 503 and no run, but got {response} and {count}")


def expect_recovery(machine: Machine, key: str) -> None:
    until("the refused payment is accepted", lambda: pay(key).status not in (409, 503))
    expect_one_run(machine, key, pay(key))
