"""The README's commands for Docker, with the compose.yaml of the root, and what the image promises."""

import contextlib
import json
import re
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from checks import Failure, expect, until
from engine import IMAGE, ROOT, Engine, Project, free_ports

REPLAYED = "idempotent-replayed: true"
# Longer than the 10 seconds after which Docker kills a container by default.
SLOW_PAYMENT_SECONDS = 14


class Trial(NamedTuple):
    project: Project
    port: int

    def up(self) -> None:
        self.project.shell(readme_command("docker compose up"))

    def pay(self, query: str = "") -> str:
        """Returns the head and the body of the response to the README's payment."""
        command = readme_command("curl ").replace(":10000/payments", f":{self.port}/payments{query}")
        expect(f":{self.port}/" in command, f"the README's payment has another URL: {command}")
        return self.project.shell(command)

    def runs(self) -> int:
        """The number of payments since the service has started."""
        return int(json.loads(self.project.shell(f"curl -fsS http://127.0.0.1:{self.port}/count"))["runs"])


def the_readme_shows_a_replay_that_survives_down_and_up(engine: Engine) -> str:
    with started(engine) as trial:
        first = trial.pay()
        expect(first.startswith("HTTP/1.1 201") and REPLAYED not in first, f"the first response is {first}")
        expect_replay(trial.pay())
        expect(trial.runs() == 1, f"the service ran {trial.runs()} times")

        trial.project.compose("down")
        trial.up()

        expect_replay(trial.pay())
        expect(trial.runs() == 0, "the new service ran the payment again")
    return "3 requests, 1 execution"


def the_console_lists_a_blocked_payment(engine: Engine) -> str:
    with started(engine) as trial:
        trial.pay("?status=500")
        retry = trial.pay("?status=500")
        expect(retry.startswith("HTTP/1.1 424"), f"the retry got {retry}")

        logs = trial.project.shell(readme_command("docker compose logs"))
        urls = re.findall(r"the console is at (http://127\.0\.0\.1:\S+)", logs)
        expect(urls, f"the log doesn't name the console: {logs}")
        sign_in_and_get = f"curl -fsSL --cookie '' '{urls[-1]}'"
        until("the console shows the payment's key", lambda: "order-42" in trial.project.shell(sign_in_and_get), 30)

        published = {line.split()[-1] for line in engine.docker("port", trial.project.container("envoy")).splitlines()}
        expect({address.rpartition(":")[0] for address in published} == {"127.0.0.1"}, f"not only on loopback: {published}")
    return "the URL from the log signs in"


def the_first_process_is_unprivileged_and_drains_at_docker_stop(engine: Engine) -> str:
    with started(engine) as trial, ThreadPoolExecutor() as pool:
        container = trial.project.container("envoy")
        status = engine.docker("exec", container, "cat", "/proc/1/status")
        expect("Name:\tidempotency\n" in status and "Uid:\t101\t101\t" in status, f"the first process is {status}")
        expect(engine.inspect(container, ".State.Health.Status") == "healthy", "the container isn't healthy")
        trial.project.shell(f"if docker exec {container} healthcheck http://127.0.0.1:9090/missing; then exit 1; fi")

        slow = f"?delay={SLOW_PAYMENT_SECONDS}"
        payment = pool.submit(trial.pay, slow)
        until("the payment runs", lambda: trial.runs() == 1)
        engine.docker("stop", container)

        expect(payment.result().startswith("HTTP/1.1 201"), f"the running payment got {payment.result()}")
        expect(engine.inspect(container, ".State.ExitCode") == "0", "`run` didn't end with 0")
        trial.up()
        expect_replay(trial.pay(slow))
        expect(trial.runs() == 1, f"the service ran {trial.runs()} times")
    return f"a payment of {SLOW_PAYMENT_SECONDS} s finished, and was replayed"


def verify_passes_inside_the_container(engine: Engine) -> str:
    with started(engine) as trial:
        payment = "curl 'http://127.0.0.1:10000/payments?delay=0.5' -H 'x-account-id: test' -d amount=1"
        trial.project.compose("exec", "envoy", "idempotency", "verify", "--yes", "--distinct", "/id", "--curl", payment)
        trial.project.compose("exec", "envoy", "idempotency", "list", "--config", "idempotency.yaml")
    return "verify and list"


def another_user_can_run_init_in_a_mounted_folder(engine: Engine) -> str:
    with tempfile.TemporaryDirectory() as folder:
        Path(folder).chmod(0o777)
        command = ["run", "--rm", "--user", "4321:4321", "--volume", f"{folder}:/etc/idempotency", IMAGE, "idempotency"]

        engine.docker(*command, "init", "--upstream", "http://127.0.0.1:3000", "--scope", "header:x-account-id")
        engine.docker(*command, "validate")

        expect(Path(folder, "idempotency.yaml").exists(), "`init` wrote nothing into the mounted folder")
    return "init and validate"


@contextlib.contextmanager
def started(engine: Engine) -> Iterator[Trial]:
    port, console_port = free_ports(2)
    with engine.project(ROOT, PROXY_PORT=str(port), CONSOLE_PORT=str(console_port)) as project:
        trial = Trial(project, port)
        trial.up()
        yield trial


def readme_command(start: str) -> str:
    for line in (ROOT / "README.md").read_text().splitlines():
        if line.startswith(start):
            return line
    raise Failure(f"the README has no command that begins with `{start}`")


def expect_replay(response: str) -> None:
    expect(response.startswith("HTTP/1.1 201") and REPLAYED in response and '"pay-1"' in response, f"not a replay: {response}")
