"""A copy of examples/compose with a second service, in which the blocks of docs/deploy/compose.md run."""

import contextlib
import os
import re
import shutil
import tempfile
import textwrap
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from checks import Failure, expect
from engine import ROOT, Engine, Project, free_ports
from orders import new_key

PAGE = "docs/deploy/compose.md"
EXAMPLE = ROOT / "examples/compose"
RESTART_SERVICE = ROOT / "deploy/restart/restart-service.sh"
# What Git ignores there, because a reader who has practiced leaves it behind.
GENERATED = shutil.ignore_patterns("password", "idempotency.*", "protected.yaml", "store-token", "admin.sock", ".idempotency-*")
# The path of each service's payments.
SERVICES = {"shop": "/payments", "billing": "/payments/invoices"}
SHOP_ROUTE = "              - match: { prefix: / }\n"
BILLING_ROUTE = """\
              - match: { prefix: /payments/invoices }
                route: { cluster: billing }
"""


class Site(NamedTuple):
    project: Project
    port: int

    def file(self, name: str) -> Path:
        return self.project.folder / name

    def follow(self, step: str, service: str = "shop") -> str:
        return self.project.shell(block(step).replace("shop", service))

    def ledger(self, service: str = "shop") -> Counter[str]:
        return Counter(self.project.compose("exec", service, "bash", "-c", "cat /var/lib/shop/ledger || true").split())

    def start_of(self, service: str) -> str:
        """Differs after the service's container has been restarted or replaced."""
        return self.project.shell("docker inspect --format '{{.Id}} {{.State.StartedAt}}' " + self.project.container(service))

    def add_to_envoy_service(self, lines: str) -> None:
        replace(self.file("compose.yaml"), "\n  envoy:\n", f"\n  envoy:\n{textwrap.indent(lines, '    ')}")

    def edit_code(self, service: str) -> str:
        """Returns a text that only the service's next image has."""
        version = new_key()
        append(self.file(f"{service}/shop.py"), f"# {version}\n")
        return version

    def running_code(self, service: str) -> str:
        return self.project.compose("exec", service, "cat", "/srv/shop.py")


@contextlib.contextmanager
def example(engine: Engine, **environment: str) -> Iterator[Site]:
    [port] = free_ports(1)
    with tempfile.TemporaryDirectory() as temporary:
        folder = shutil.copytree(EXAMPLE, Path(temporary, "shop"), ignore=GENERATED)
        replace(folder / "compose.yaml", "1000:1000", f"{os.getuid()}:{os.getgid()}")
        replace(folder / "compose.yaml", "127.0.0.1:10000:", f"127.0.0.1:{port}:")
        add_billing(folder)
        Path(temporary, "restart-service").symlink_to(RESTART_SERVICE)

        with engine.project(folder, PATH=f"{temporary}:{os.environ['PATH']}", **environment) as project:
            yield Site(project, port)


def add_billing(folder: Path) -> None:
    """Adds a copy of the service `shop`, with its own image, ledger and cluster."""
    shutil.copytree(folder / "shop", folder / "billing")

    compose = folder / "compose.yaml"
    shop = compose.read_text().partition("\n  shop:\n")[2].partition("\n  postgres:\n")[0]
    billing = shop.replace("build: shop", "build: billing").replace("ledger:", "invoices:")
    replace(compose, "\n  postgres:\n", f"\n  billing:\n{billing}\n  postgres:\n")
    replace(compose, "    depends_on:\n", "    depends_on:\n      billing: { condition: service_healthy }\n")
    append(compose, "  invoices: {}\n")

    envoy = folder / "envoy/envoy.yaml"
    append(envoy, envoy.read_text().partition("  clusters:\n")[2].replace("shop", "billing"))
    replace(envoy, SHOP_ROUTE, BILLING_ROUTE + SHOP_ROUTE)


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


def append(file: Path, text: str) -> None:
    file.write_text(file.read_text() + text)
