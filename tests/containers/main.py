"""Builds the container image, follows the manual on a real Docker engine, and counts executions. docs/dev/testing.md says what it needs."""

import argparse
import signal
import sys
from collections.abc import Callable

import first_try
import own_envoy
from checks import Failure
from engine import IMAGE, Engine

CASES: list[Callable[[Engine], str]] = [
    first_try.the_readme_shows_a_replay_that_survives_down_and_up,
    first_try.the_console_lists_a_blocked_payment,
    first_try.the_first_process_is_unprivileged_and_drains_at_docker_stop,
    first_try.verify_passes_inside_the_container,
    first_try.another_user_can_run_init_in_a_mounted_folder,
    own_envoy.the_page_shows_the_settings_of_the_example,
    own_envoy.changes_lose_no_order_of_impatient_clients,
    own_envoy.deployments_lose_no_order_of_impatient_clients,
    own_envoy.a_broken_image_is_rolled_back_during_the_pause,
    own_envoy.restarts_of_envoy_lose_no_order_of_patient_clients,
    own_envoy.a_leftover_command_makes_the_container_unhealthy,
    own_envoy.the_console_shows_a_running_payment,
    own_envoy.an_entry_point_fills_in_a_template,
    own_envoy.envoy_can_keep_its_arguments_and_its_admin_port,
]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--no-build", action="store_true", help=f"test the image {IMAGE} that the engine already has")
    parser.add_argument("filter", nargs="?", default="", help="run only the cases that have this text in their names")
    return parser.parse_args()


def name_of(case: Callable[[Engine], str]) -> str:
    return f"{case.__module__}.{case.__name__}"


def run_case(case: Callable[[Engine], str], engine: Engine) -> bool:
    """Returns whether the case has passed."""
    try:
        print(f"ok {name_of(case)}: {case(engine)}", flush=True)
    except Failure as failure:
        print(f"FAILED {name_of(case)}: {failure}", flush=True)
        return False
    return True


def main() -> None:
    arguments = parse_arguments()
    cases = [case for case in CASES if arguments.filter in name_of(case)]
    if not cases:
        sys.exit(f"containers-test: no case has `{arguments.filter}` in its name")
    # Clean up as after Ctrl-C.
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    try:
        engine = Engine()
        if arguments.no_build:
            engine.docker("image", "inspect", IMAGE)
        else:
            print(f"building the image {IMAGE}", flush=True)
            engine.build_image()
    except Failure as failure:
        sys.exit(f"containers-test: {failure}")

    if failed := [name_of(case) for case in cases if not run_case(case, engine)]:
        sys.exit(f"containers-test: failed: {', '.join(failed)}")


if __name__ == "__main__":
    main()
