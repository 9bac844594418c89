"""Sets a machine up with the commands of docs/deploy/envoy.md, or with those of its reference for the two units."""

import re
import shlex
from pathlib import Path
from typing import NamedTuple

from checks import Failure
from machine import Machine
from payments import ENVOY_PORT, await_service

ROOT = Path(__file__).resolve().parents[2]
PAGE = "docs/deploy/envoy.md"
PREPARE_PAGE = "docs/deploy/prepare.md"
REFERENCE = "docs/reference/run.md"
SQL_PAGE = "docs/deploy/sql.md"
# Our units don't know these names, so only the guide's step keeps the store running during a drain.
STORE_UNITS = {"postgres": "postgresql-17.service", "redis": "redis6.service"}
SETTINGS = "/etc/envoy-idempotency/settings/idempotency.yaml"
# The machine's folder with deploy/, and the folder in which the reader begins.
CLONE = "/opt"
FIRST_FOLDER = "/root"
# The reader's files are private, unless a step of the page opens them.
UMASK = "umask 077\n"


class Units(NamedTuple):
    """One way to run Envoy under systemd, and the page that installs it."""

    envoy: str
    page: str


RUN = Units("envoy-idempotency-run.service", "docs/deploy/run.md")
TWO_UNITS = Units("envoy-idempotency.service", REFERENCE)
GENERATED = Units("idempotency.service", "deploy/run/idempotency.service")


def follow(machine: Machine, store: str, units: Units) -> None:
    machine.run("cp /opt/guest/shop.service /etc/systemd/system/; systemctl enable --now shop")
    if units == GENERATED:
        follow_comments(machine)
        return

    if store == "redis":
        start_redis(machine)
    else:
        start_postgres(machine)

    machine.path(f"{FIRST_FOLDER}/envoy.yaml").write_text(block("test/own: save envoy.yaml"))
    machine.run("chmod 600 envoy.yaml", FIRST_FOLDER)
    for script in [
        block("test: run", "> password", page=PREPARE_PAGE),
        block(f"test/own-{store}: run", "idempotency init"),
        block("test/own: run", "idempotency protect"),
        block("test: run", "s/mode: shadow/mode: enforce/"),
        block("systemd: files", page=units.page),
    ]:
        machine.run(UMASK + script, FIRST_FOLDER)

    install_unit(machine, store, units)
    if units == TWO_UNITS:
        for step in [store, "enable"]:
            machine.run(block(f"systemd: {step}", page=REFERENCE), CLONE)
    protect_and_restart(machine)


def follow_comments(machine: Machine) -> None:
    """Installs the unit for `run` without an Envoy file by the commands at its top, the first of which copies the program."""
    commands = re.findall(r"(?m)^#   (.*)", machine.path(f"{CLONE}/{GENERATED.page}").read_text())[1:]
    machine.run("\n".join(commands).replace(":8080", f":3000 --listen 127.0.0.1:{ENVOY_PORT} --path /payments"), CLONE)
    await_service()


def install_unit(machine: Machine, store: str, units: Units) -> None:
    machine.run(UMASK + block("systemd: unit", page=units.page).replace("postgresql.service", STORE_UNITS[store]), CLONE)


def installed_units(machine: Machine) -> Units:
    return RUN if machine.path(f"/etc/systemd/system/{RUN.envoy}").exists() else TWO_UNITS


def installed_store(machine: Machine) -> str:
    return next(store for store, unit in STORE_UNITS.items() if machine.path(f"/etc/systemd/system/{unit}").exists())


def protect_and_restart(machine: Machine) -> None:
    machine.run(UMASK + block("systemd: apply", page=installed_units(machine).page))
    await_service()


def block(mark: str, containing: str = "", page: str = PAGE) -> str:
    """The first block of code that follows `<!-- MARK -->` and contains the text."""
    for found in re.finditer(rf"<!-- {re.escape(mark)} -->\n```\w+\n((?:.*\n)*?)```", (ROOT / page).read_text()):
        if containing in found[1]:
            return found[1]
    raise Failure(f"{page} has no block {mark!r} with {containing!r}")


def start_redis(machine: Machine) -> None:
    """Starts Debian's unit under another name, with the page's flags as its configuration."""
    command = " ".join(shlex.split(block("test/redis: start 6390", page=PREPARE_PAGE).replace("\\\n", "")))
    settings = ["dir /var/lib/redis", *command.split(" --")[1:]]
    machine.path("/etc/redis/redis.conf").write_text("\n".join(settings))
    machine.run(f"""
        sed '/^Alias=/d' /usr/lib/systemd/system/redis-server.service > /etc/systemd/system/{STORE_UNITS["redis"]}
        systemctl enable --now {STORE_UNITS["redis"]}
    """)


def start_postgres(machine: Machine) -> None:
    # The page's administrator logs in without a password, but the store service must need one.
    machine.run(f"""
        version=$(ls -v /usr/lib/postgresql | tail -1)
        pg_createcluster --port 5432 "$version" main -o ssl=off
        sed -i '1i host all postgres 127.0.0.1/32 trust' /etc/postgresql/*/main/pg_hba.conf
        sed "s/VERSION/$version/g" /opt/guest/postgresql.service > /etc/systemd/system/{STORE_UNITS["postgres"]}
        systemctl enable --now {STORE_UNITS["postgres"]}
    """)
    machine.run(block("test/postgres: run", "CREATE USER", page=PREPARE_PAGE))
