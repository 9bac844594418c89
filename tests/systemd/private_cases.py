"""The unit of `run` with files that only root can open. Each case returns what it has measured."""

import os

from checks import expect, until
from guide import CLONE, RUN, SETTINGS
from machine import Machine
from payments import ADMIN_SOCKET, await_service, expect_one_run, new_key, pay
from unit_cases import expect_recovery

FOLDER = os.path.dirname(SETTINGS)
PRIVATE_FILES = ["envoy.yaml", "idempotency.yaml", "protected.yaml", "password", "store-token"]
AS_NOBODY = "setpriv --reuid nobody --regid nogroup --clear-groups"


def only_root_can_use_the_files_and_the_socket(machine: Machine) -> str:
    expect_recovery(machine, new_key())

    for name in PRIVATE_FILES:
        access = machine.run(f"stat --format '%U %a' {name}", FOLDER).strip()
        expect(access == "root 600", f"{name} has {access}")
    status = machine.run(f"{AS_NOBODY} curl -s --unix-socket {ADMIN_SOCKET} http://localhost/ready || echo $?").strip()
    expect(status == "7", f"the user nobody got {status} from the socket")

    machine.run("idempotency drain --dry-run", FOLDER)
    machine.run(f"bash {CLONE}/deploy/restart/restart-service.sh --admin unix:{ADMIN_SOCKET} --cluster shop -- true")
    log = machine.run(f"journalctl --unit {RUN.envoy} --grep 'warning: ' || true")
    expect("single file" not in log, f"run takes its copies for a mistake: {log}")
    return f"{len(PRIVATE_FILES)} files"


def run_can_write_to_its_state_folder(machine: Machine) -> str:
    run = machine.unit_property(RUN.envoy, "MainPID")
    variable = machine.run(f"grep -z ^XDG_STATE_HOME= /proc/{run}/environ").strip("\0")
    folder = variable.partition("=")[2]

    user = machine.run(f"stat --format %u /proc/{run}").strip()
    machine.run(f"nsenter --mount --target {run} --setuid {user} --setgid {user} test -w {folder}")
    return folder


def a_missing_token_stops_only_the_store_service(machine: Machine) -> str:
    """Settings without a store service have no such file, so systemd must start `run` without it."""
    key = new_key()
    response = pay(key)

    machine.run(f"mv store-token store-token.away; systemctl restart {RUN.envoy} || true", FOLDER)
    until("run has refused", lambda: "envoy.store_token_file" in machine.run(f"journalctl --unit {RUN.envoy} --lines 50"))
    machine.run(f"mv store-token.away store-token; systemctl reset-failed {RUN.envoy}; systemctl restart {RUN.envoy}", FOLDER)
    await_service()

    expect_recovery(machine, new_key())
    expect_one_run(machine, key, response)
    return "an earlier payment replayed"
