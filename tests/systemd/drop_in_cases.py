"""deploy/restart/pause-payments.conf on the unit of a real gunicorn. Each case returns what it has measured."""

import json
import re
import time

from checks import expect, until
from guide import CLONE
from load import await_new_order, expect_all_paid_once, steady_orders
from machine import Machine
from payments import ask_admin, expect_one_run, new_key, running_payments, send
from unit_cases import expect_recovery, expect_refusal

DROP_INS = "/etc/systemd/system/shop.service.d"
BROKEN = "/var/lib/shop/broken"
RESTARTS = 10
CRASH_LOOP_SECONDS = 15


def the_drop_in_installs_as_its_comments_say(machine: Machine) -> str:
    shipped = machine.path(f"{CLONE}/deploy/restart/pause-payments.conf")
    text, enabled = re.subn(r"(?m)^#(?=Environment=)", "", shipped.read_text())
    shipped.write_text(text)
    machine.run("\n".join(re.findall(r"(?m)^#   (.*)", text)), CLONE)

    expect("--ready" in machine.unit_property("shop", "Environment"), "the drop-in has no URL to check")
    return f"{enabled} lines enabled"


def restarts_under_load_fail_no_order(machine: Machine) -> str:
    with steady_orders() as orders:
        for _ in range(RESTARTS):
            machine.run("systemctl restart shop")
            await_new_order(orders)

    expect_all_paid_once(machine, orders)
    return f"{len(orders)} orders in {RESTARTS} restarts"


def a_bad_deploy_fails_no_order(machine: Machine) -> str:
    with steady_orders() as orders:
        machine.run(f"touch {BROKEN}; systemctl restart --no-block shop")
        repair_at = time.monotonic() + CRASH_LOOP_SECONDS
        until("the service has crashed in a loop", lambda: time.monotonic() > repair_at and crashes(machine) >= 2, 30)
        count = crashes(machine)

        machine.path(BROKEN).unlink()
        await_state(machine, "active")
        await_new_order(orders)

    expect_all_paid_once(machine, orders)
    return f"{len(orders)} orders in {count} crashes"


def a_stop_waits_for_payments_and_leaves_no_pause(machine: Machine) -> str:
    with running_payments(machine) as responses:
        machine.run("systemctl stop --no-block shop")
        until("payments are paused", lambda: pauses(machine))
        expect(send("GET", "/healthz", {}).status == 200, f"the pause {pauses(machine)} refuses other requests too")
    await_state(machine, "inactive")

    expect(not pauses(machine), f"a stopped unit has left {pauses(machine)}")
    for key, response in responses.items():
        expect_one_run(machine, key, response)
    machine.run("systemctl start shop")
    return f"{len(responses)} running payments replayed"


def a_unit_that_has_failed_for_good_leaves_no_pause(machine: Machine) -> str:
    start_limit = f"{DROP_INS}/start-limit.conf"
    machine.path(start_limit).write_text("[Unit]\nStartLimitIntervalSec=1h\nStartLimitBurst=2\n")
    machine.run(f"systemctl daemon-reload; systemctl reset-failed shop; touch {BROKEN}; systemctl restart --no-block shop")
    until("payments are paused", lambda: pauses(machine))

    key = new_key()
    expect_refusal(machine, key)
    await_state(machine, "failed")
    expect(not pauses(machine), f"a failed unit has left {pauses(machine)}")
    count = crashes(machine)

    machine.run(f"rm {BROKEN} {start_limit}; systemctl daemon-reload; systemctl reset-failed shop; systemctl start shop")
    expect_recovery(machine, key)
    return f"systemd gave up after {count} crashes"


def pauses(machine: Machine) -> list[str]:
    """The runtime keys that pause requests, of either kind."""
    entries = json.loads(ask_admin(machine, "/runtime"))["entries"]
    return [key for key, entry in entries.items() if entry["final_value"] == "100"]


def crashes(machine: Machine) -> int:
    return int(machine.unit_property("shop", "NRestarts"))


def await_state(machine: Machine, state: str) -> None:
    until(f"the service's unit is {state}", lambda: machine.unit_property("shop", "ActiveState") == state, 30)
