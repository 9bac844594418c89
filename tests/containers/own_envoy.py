"""Follows docs/deploy/compose.md in a copy of its example."""

import contextlib
import re
from collections.abc import Iterator, Sequence

from checks import expect, until
from engine import Engine, free_ports
from load import (
    expect_all_replayed,
    expect_served,
    runs_of_a_retried_request,
    under_load,
)
from orders import PATIENT_RETRIES, TWO_QUICK_RETRIES, new_key, pay, send
from site_copy import EXAMPLE, SERVICES, Site, append, block, example, replace

REFUND_RULE = """\
- name: refunds
  match: { methods: [POST], path: { prefix: /refunds } }
"""
# By what is wrong with the image: a text of the service's code, and its replacement.
BUGS = {
    "crashes at its start": ("import json\n", "import missing\n"),
    "answers 500": ("send_response(status)", "send_response(500)"),
}
# With characters that a replacement by sed or bash could take for its own.
API_KEY = r"a&b|c\1"
API_KEY_ROUTE = """\
              - match: { path: /key }
                direct_response: { status: 200, body: { inline_string: '${API_KEY}' } }
"""


def the_page_shows_the_settings_of_the_example(_: Engine) -> str:
    shown = block("envoy").splitlines()
    tested = (EXAMPLE / "compose.yaml").read_text().partition("\n  shop:")[0].splitlines()

    untested = [line for line in shown if line not in tested]
    expect(not untested, f"the example lacks {untested}")
    return f"{len(shown)} lines"


def changes_lose_no_order_of_impatient_clients(engine: Engine) -> str:
    with example(engine) as site:
        prepare_beside_the_live_service(site)
        site.follow("start")
        expect(runs_of_a_retried_request(site, "/payments") == 2, "shadow mode didn't forward a retry")
        site.follow("shadow")

        # The orders from before the step have no records, so they aren't retried later.
        with same_envoy(site), under_load(site, TWO_QUICK_RETRIES) as load:
            site.follow("enforce")
            site.follow("apply")
            expect(runs_of_a_retried_request(site, "/payments") == 1, "`protect` hasn't applied the mode")
        for service in SERVICES:
            expect_served(load, service)
        print(f"  from shadow mode to enforcing: {load}", flush=True)

        report = site.follow("verify")
        expect(" 0 fail" in report, f"`verify` printed {report}")

        expect(runs_of_a_retried_request(site, "/refunds") == 2, "refunds were protected without a rule")
        with same_envoy(site), event(site, "a new rule", TWO_QUICK_RETRIES, list(SERVICES)):
            append(site.file("envoy/idempotency.yaml"), REFUND_RULE)
            site.follow("apply")
            expect(runs_of_a_retried_request(site, "/refunds") == 1, "the new rule has no effect")

        with same_envoy(site), event(site, "a deployment after the changes", TWO_QUICK_RETRIES, ["billing"]), new_version(site, "shop"):
            site.follow("deploy")
    return "none lost, blocked or paid twice"


def deployments_lose_no_order_of_impatient_clients(engine: Engine) -> str:
    with example(engine) as site:
        start_enforcing(site)

        with same_envoy(site):
            with event(site, "a new image of shop", TWO_QUICK_RETRIES, ["billing"]), new_version(site, "shop"):
                site.follow("deploy")
            with event(site, "a new image of billing, by deploy.sh", TWO_QUICK_RETRIES, ["shop"]), new_version(site, "billing"):
                site.follow("deploy-script", "billing")
    return "none lost, blocked or paid twice"


def a_broken_image_is_rolled_back_during_the_pause(engine: Engine) -> str:
    with example(engine) as site:
        start_enforcing(site)
        code = site.file("shop/shop.py")
        working_code = code.read_text()

        for bug, (old, new) in BUGS.items():
            code.write_text(working_code)
            replace(code, old, new)

            with same_envoy(site), event(site, f"an image that {bug}", PATIENT_RETRIES, ["billing"]):
                said = site.project.shell(f"if {block('deploy-script').strip()} 2>&1; then exit 1; fi")
                expect("the previous image is put back" in said, f"deploy.sh printed {said}")
            expect(site.running_code("shop") == working_code, "the service doesn't have its previous code")
    return "none lost, blocked or paid twice"


def restarts_of_envoy_lose_no_order_of_patient_clients(engine: Engine) -> str:
    with example(engine) as site:
        start_enforcing(site)

        with event(site, "restart envoy", PATIENT_RETRIES):
            site.follow("restart")

        with event(site, "two new images without a pause", PATIENT_RETRIES), new_version(site, "shop"), new_version(site, "billing"):
            site.follow("deploy-stopped")

        with event(site, "an upgrade", PATIENT_RETRIES):
            upgrade(site)

        with event(site, "down and up", PATIENT_RETRIES):
            site.project.compose("down")
            site.project.compose("up", "-d")
    return "none lost, blocked or paid twice"


def a_leftover_command_makes_the_container_unhealthy(engine: Engine) -> str:
    with example(engine) as site:
        compose = site.file("compose.yaml")
        compose.write_text(re.sub(r"command: idempotency run.*", "command: envoy -c envoy.yaml", compose.read_text()))
        replace(compose, "start_period: 1m\n    depends_on", "start_period: 10s\n    depends_on")
        site.follow("prepare")

        site.project.shell(f"if {block('start').strip()}; then exit 1; fi")

        expect(engine.inspect(site.project.container("envoy"), ".State.Health.Status") == "unhealthy", "the container isn't unhealthy")
        expect(runs_of_a_retried_request(site, "/payments") == 2, "that Envoy has the filter")
    return "`up --wait` fails"


def the_console_shows_a_running_payment(engine: Engine) -> str:
    [port] = free_ports(1)
    with example(engine) as site:
        start_enforcing(site)
        log = site.file("console.log")
        key = new_key()

        with site.project.background(f"{block('console').strip().replace('9100', str(port))} > {log} 2>&1"):
            until("the console prints its address", lambda: log.exists() and "token=" in log.read_text())
            [url] = re.findall(r"http://\S+token=\S+", log.read_text())

            with site.project.background(f"curl -s -X POST -H 'x-account-id: a' -H 'Idempotency-Key: {key}' '127.0.0.1:{site.port}/payments?delay=20'"):
                until("the console shows the payment's key", lambda: key in site.project.shell(f"curl -fsSL --cookie '' '{url}'"), 20)
    return "the printed address signs in"


def an_entry_point_fills_in_a_template(engine: Engine) -> str:
    with example(engine, API_KEY=API_KEY) as site:
        template = site.file("envoy/envoy.yaml").rename(site.file("envoy/envoy.template.yaml"))
        replace(template, "              routes:\n", f"              routes:\n{API_KEY_ROUTE}")
        site.file("envoy/fill-in.sh").write_text(block("fill-in"))
        site.add_to_envoy_service(block("entrypoint"))
        start_enforcing(site)
        expect_key(site, "/key", API_KEY)

        with same_envoy(site):
            replace(template, "path: /key", "path: /moved")
            site.follow("apply-template")
            expect_key(site, "/moved", API_KEY)

        with event(site, "a new value", PATIENT_RETRIES):
            site.project.shell(f"export API_KEY=rotated; {block('upgrade')}")
        expect_key(site, "/moved", "rotated")
    return "at the start, by `protect`, and after a drain"


def envoy_can_keep_its_arguments_and_its_admin_port(engine: Engine) -> str:
    [port] = free_ports(1)
    with example(engine) as site:
        append(site.file("envoy/envoy.yaml"), "admin: { address: { socket_address: { address: 0.0.0.0, port_value: 9901 } } }\n")
        replace(site.file("compose.yaml"), "    ports:\n", f'    ports:\n    - "127.0.0.1:{port}:9901"\n')
        replace(site.file("compose.yaml"), "0.0.0.0:9090\n", "0.0.0.0:9090 -- --concurrency 3\n")
        start_enforcing(site)

        replace(site.file("envoy/idempotency.yaml"), "\nenvoy:\n", f"\nenvoy:\n  {block('admin-layer')}")
        site.follow("apply")
        site.follow("restart")
        until("Envoy has three workers", lambda: '"concurrency": 3' in send(port, "GET", "/server_info", {}).body)
        until("Envoy answers", lambda: pay(site.port, new_key(), "/payments").status == 201)

        with same_envoy(site), event(site, "a new image", TWO_QUICK_RETRIES, ["billing"]), new_version(site, "shop"):
            site.project.shell(block("deploy").replace("unix:./envoy/admin.sock", f"http://127.0.0.1:{port}"))
    return "none lost, blocked or paid twice"


def prepare_beside_the_live_service(site: Site) -> None:
    """Compose would replace the service at the first chance, because it has a newer image."""
    site.project.compose("up", "-d", "shop")
    started = site.start_of("shop")
    site.edit_code("shop")
    site.project.compose("build", "shop")

    site.follow("prepare")

    expect(site.start_of("shop") == started, "`init` or `protect` has replaced the live service")


def start_enforcing(site: Site) -> None:
    site.project.shell(block("prepare").replace("--mode shadow", "--mode enforce"))
    site.follow("start")
    expect(runs_of_a_retried_request(site, "/payments") == 1, "the filter doesn't enforce")


def upgrade(site: Site) -> None:
    """Leaves another module in the folder than the image has, and gives Compose a reason to replace the container."""
    module = site.file("envoy/idempotency.wasm")
    of_the_image = module.read_bytes()
    # An empty custom section named `x`.
    module.write_bytes(of_the_image + b"\x00\x02\x01x")
    site.add_to_envoy_service("labels: [ upgraded ]\n")

    site.follow("upgrade")

    expect(module.read_bytes() == of_the_image, "`run` has kept the earlier module")


def expect_key(site: Site, path: str, key: str) -> None:
    response = send(site.port, "GET", path, {})
    expect(response == (200, key), f"{path} got {response}")


@contextlib.contextmanager
def event(site: Site, name: str, retries: Sequence[float], undisturbed: Sequence[str] = ()) -> Iterator[None]:
    """Expects that each order during the block is paid once, and that a GET to an undisturbed service needs at most one retry."""
    print(f"  {name}:", end=" ", flush=True)
    with under_load(site, retries) as load:
        yield

    for service in undisturbed:
        expect_served(load, service)
    expect_all_replayed(site, load)
    print(load, flush=True)


@contextlib.contextmanager
def same_envoy(site: Site) -> Iterator[None]:
    started = site.start_of("envoy")
    yield
    expect(site.start_of("envoy") == started, "Envoy has restarted")


@contextlib.contextmanager
def new_version(site: Site, service: str) -> Iterator[None]:
    """Changes the service's code, and expects that the block deploys it."""
    version = site.edit_code(service)
    yield
    expect(version in site.running_code(service), f"{service} still has its old code")
