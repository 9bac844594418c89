"""Follows the manual under a real systemd, and counts executions. docs/dev/testing.md says what it needs."""

import argparse
import shutil
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import drop_in_cases
import guide
import private_cases
import reload_cases
import unit_cases
from checks import Failure
from machine import GUEST_FILES, Machine, isolate_this_process, new_machine


class Target(NamedTuple):
    """Cases that run one after the other on one machine."""

    store: str
    units: guide.Units
    cases: list[Callable[[Machine], str]]


WITH_EACH_STORE = [unit_cases.payments_that_run_during_a_reboot_are_replayed, unit_cases.a_newly_covered_refund_runs_once]
WITH_RUN = [
    reload_cases.protect_and_systemctl_reload_apply_rules_under_load,
    reload_cases.a_sighup_undoes_no_change,
    reload_cases.a_reload_fails_if_its_change_is_not_live,
    reload_cases.a_start_says_why_it_leaves_an_edit_alone,
    unit_cases.the_unit_comes_back_after_a_crash_of_envoy,
    unit_cases.a_signal_for_the_logs_restarts_nothing,
]
SWITCH_TO_RUN = [unit_cases.the_switch_to_run_replays_running_payments, unit_cases.payments_that_run_during_a_reboot_are_replayed]
TARGETS = {
    "redis": Target("redis", guide.RUN, [*WITH_EACH_STORE, *WITH_RUN]),
    "postgres": Target(
        "postgres",
        guide.RUN,
        [
            private_cases.only_root_can_use_the_files_and_the_socket,
            private_cases.run_can_write_to_its_state_folder,
            private_cases.a_missing_token_stops_only_the_store_service,
            *WITH_EACH_STORE,
            *WITH_RUN,
            unit_cases.a_restart_of_envoy_applies_a_new_store_limit,
            unit_cases.the_options_of_run_open_its_probes,
            unit_cases.envoy_starts_while_the_database_is_down,
            unit_cases.a_new_password_blocks_no_payment_and_works_after_the_restart_of_run,
        ],
    ),
    "generated": Target("sqlite", guide.GENERATED, [reload_cases.systemctl_reload_keeps_a_generated_envoy_serving]),
    "two-units-redis": Target("redis", guide.TWO_UNITS, [*WITH_EACH_STORE, *SWITCH_TO_RUN]),
    "two-units-postgres": Target(
        "postgres",
        guide.TWO_UNITS,
        [
            *WITH_EACH_STORE,
            unit_cases.a_restart_of_envoy_applies_a_new_store_limit,
            unit_cases.a_stop_of_the_store_service_refuses_payments_but_blocks_none,
            unit_cases.envoy_starts_while_the_database_is_down,
            unit_cases.a_new_password_refuses_no_payment_and_works_after_a_restart_of_the_database,
            *SWITCH_TO_RUN,
        ],
    ),
    "drop-in": Target(
        "redis",
        guide.RUN,
        [
            drop_in_cases.the_drop_in_installs_as_its_comments_say,
            drop_in_cases.a_stop_waits_for_payments_and_leaves_no_pause,
            drop_in_cases.a_unit_that_has_failed_for_good_leaves_no_pause,
            unit_cases.payments_that_run_during_a_reboot_are_replayed,
            drop_in_cases.restarts_under_load_fail_no_order,
            drop_in_cases.a_bad_deploy_fails_no_order,
        ],
    ),
}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--command", type=Path, required=True, help="the program `idempotency`")
    parser.add_argument("--envoy", type=Path, required=True, help="Envoy's binary")
    parser.add_argument("--gunicorn", type=Path, required=True, help="a folder for PYTHONPATH")
    parser.add_argument("--deploy", type=Path, default=guide.ROOT / "deploy", help="a folder to test in place of deploy/")
    parser.add_argument("targets", nargs="*", default=list(TARGETS), help=", ".join(TARGETS))

    arguments = parser.parse_args()
    if unknown := set(arguments.targets) - set(TARGETS):
        parser.error(f"no such target: {', '.join(unknown)}")
    return arguments


def install_programs(machine: Machine, arguments: argparse.Namespace) -> None:
    shutil.copy(arguments.command, machine.path("/usr/local/bin/idempotency"))
    shutil.copy(arguments.envoy, machine.path("/usr/bin/envoy"))
    shutil.copytree(arguments.gunicorn, machine.path("/opt/gunicorn"))
    shutil.copytree(arguments.deploy, machine.path(f"{guide.CLONE}/deploy"))
    shutil.copytree(GUEST_FILES, machine.path("/opt/guest"))


def run_target(name: str, arguments: argparse.Namespace) -> bool:
    """Returns whether all cases have passed."""
    with new_machine() as machine:
        install_programs(machine, arguments)
        step = "the set-up"
        try:
            machine.boot()
            guide.follow(machine, TARGETS[name].store, TARGETS[name].units)
            for case in TARGETS[name].cases:
                step = case.__name__
                print(f"ok {name}: {step}: {case(machine)}", flush=True)
        except Failure as failure:
            print(f"FAILED {name}: {step}: {failure}", flush=True)
            print(machine.journal(), flush=True)
            return False
    return True


def main() -> None:
    arguments = parse_arguments()
    # Clean up as after Ctrl-C.
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    try:
        isolate_this_process()
        failed = [name for name in arguments.targets if not run_target(name, arguments)]
    except Failure as failure:
        sys.exit(f"systemd-test: {failure}")
    if failed:
        sys.exit(f"systemd-test: failed: {', '.join(failed)}")


if __name__ == "__main__":
    main()
