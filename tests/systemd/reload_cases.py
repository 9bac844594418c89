"""Changes that `run` applies without a restart. Each case returns what it has measured."""

import os
from collections.abc import Callable

from checks import expect, until
from guide import GENERATED, RUN, SETTINGS, UMASK, protect_and_restart
from load import await_new_order, expect_all_paid_once, steady_orders
from machine import Machine
from payments import await_service, expect_one_run, new_key, pay, running_payments
from unit_cases import (
    add_rule,
    children_of_run,
    expect_covered,
    expect_recovery,
    expect_uncovered,
)

FOLDER = os.path.dirname(SETTINGS)
GENERATED_SETTINGS = "/etc/idempotency/idempotency.yaml"
RELOAD = f"systemctl reload {RUN.envoy}"


def protect_and_systemctl_reload_apply_rules_under_load(machine: Machine) -> str:
    expect_recovery(machine, new_key())
    children = children_of_run(machine)
    commands = {"gifts": "idempotency protect", "tips": RELOAD, "fees": "idempotency protect", "loans": RELOAD}

    # These clients never retry, so one refused connection fails the case.
    with steady_orders(pay) as orders:
        for name, command in commands.items():
            expect_uncovered(machine, name)
            add_rule(machine, name)
            with running_payments(machine) as responses:
                machine.run(UMASK + command, FOLDER)

            expect_covered(machine, name)
            for key, response in responses.items():
                expect_one_run(machine, key, response)
            await_new_order(orders)

    expect_all_paid_once(machine, orders)
    expect(children_of_run(machine) == children, "a child of run has ended")
    return f"{len(orders)} orders paid at their first attempt in {len(commands)} changes"


def a_sighup_undoes_no_change(machine: Machine) -> str:
    """The unit's copy of the output is still the one from its start."""
    add_rule(machine, "rents")
    machine.run(RELOAD)

    await_line(machine, RUN.envoy, "idempotency protect", lambda: machine.run(f"systemctl kill --kill-who=main --signal=HUP {RUN.envoy}"))
    expect_covered(machine, "rents")
    return "1 run after the signal"


def a_reload_fails_if_its_change_is_not_live(machine: Machine) -> str:
    children = children_of_run(machine)
    edits = {
        "a changed scope": "sed -i.old 's/x-account-id/x-user-id/' idempotency.yaml",
        "a changed cluster": r"sed -i.old 's/^    load_assignment:/    connect_timeout: 7s\n&/' envoy.yaml",
        "a route that Envoy rejects": "sed -i.old 's/num_retries: 2/&, no_such_field: 1/' envoy.yaml",
    }

    with steady_orders(pay) as orders:
        for change, edit in edits.items():
            machine.run(edit, FOLDER)
            expect(machine.run(f"{RELOAD} || echo failed").strip() == "failed", f"the reload has succeeded with {change}")

            file = edit.split()[-1]
            machine.run(f"mv {file}.old {file}; {RELOAD}", FOLDER)
            await_new_order(orders)

    expect_all_paid_once(machine, orders)
    expect(children_of_run(machine) == children, "a child of run has ended")
    return f"{len(orders)} orders paid at their first attempt in {len(edits)} failed reloads"


def a_start_says_why_it_leaves_an_edit_alone(machine: Machine) -> str:
    """The unit can't write its settings' folder."""
    add_rule(machine, "bills")
    await_line(machine, RUN.envoy, "run `idempotency protect`", lambda: machine.run(f"systemctl restart {RUN.envoy}"))
    await_service()
    expect_recovery(machine, new_key())
    expect_uncovered(machine, "bills")

    protect_and_restart(machine)
    expect_recovery(machine, new_key())
    expect_covered(machine, "bills")
    return "2 runs before `protect`, and 1 after it"


def systemctl_reload_keeps_a_generated_envoy_serving(machine: Machine) -> str:
    expect_recovery(machine, new_key())
    run = machine.unit_property(GENERATED.envoy, "MainPID")
    expect_uncovered(machine, "gifts")

    def change() -> None:
        add_rule(machine, "gifts", GENERATED_SETTINGS)
        machine.run(f"systemctl reload {GENERATED.envoy}")

    with steady_orders(pay) as orders:
        with running_payments(machine) as responses:
            await_line(machine, GENERATED.envoy, "applied the change", change)
        await_new_order(orders)

    expect_covered(machine, "gifts")
    expect_all_paid_once(machine, orders)
    for key, response in responses.items():
        expect_one_run(machine, key, response)
    expect(machine.unit_property(GENERATED.envoy, "MainPID") == run, "run has ended")
    return f"{len(orders)} orders paid at their first attempt"


def await_line(machine: Machine, unit: str, text: str, cause: Callable[[], object]) -> None:
    """Calls `cause`, and waits until the unit has logged the text once more."""

    def count() -> int:
        return machine.run(f"journalctl --all --unit {unit}").count(text)

    earlier = count()
    cause()
    until(f"run has said {text!r}", lambda: count() > earlier)
