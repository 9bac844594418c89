#!/usr/bin/env python3
"""`make run`: starts Envoy with the settings of `idempotency init` in front of the sample service, and shows what the filter does.

Each case is checked against the service's count of payments; the exit status is 1 if one differs.
ENVOY_PATH names Envoy, PORT its port, and ONCE=1 ends the run after the cases.
"""

import contextlib
import fcntl
import http.client
import json
import os
import pathlib
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

ROOT = pathlib.Path(__file__).resolve().parent.parent
CONFIGURATION = "scripts/story/embedded.yaml"
CRASH_CONFIGURATION = "scripts/story/crash.yaml"
# The ports that this script prefers.
ENVOY_PORT = 10000
SERVICE_PORT = 3000
START_SECONDS = 60


@dataclass(frozen=True)
class Answer:
    status: int
    is_replay: bool
    body: str

    @property
    def summary(self) -> str:
        return f"{self.status} replayed" if self.is_replay else str(self.status)

    def __str__(self) -> str:
        return f"{self.summary:13} {json.loads(self.body).get('title', self.body) if self.body[:1] == '{' else self.body}"


def send(port: int, method: str, path: str, body: str = "", headers: dict[str, str] | None = None) -> Answer:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=START_SECONDS)) as connection:
        connection.request(method, path, body or None, headers or {})
        response = connection.getresponse()
        return Answer(response.status, response.getheader("idempotent-replayed") == "true", response.read().decode().strip())


class Story:
    def __init__(self, envoy_port: int, service_port: int) -> None:
        self.envoy_port = envoy_port
        self.service_port = service_port
        self.payments = 0
        self.has_held = True

    def pay(self, key: str, query: str = "", amount: int = 1200, caller: str = "alice", port: int = 0) -> Answer:
        headers = {"Idempotency-Key": key, "x-account-id": caller}
        return send(port or self.envoy_port, "POST", f"/payments{query}", json.dumps({"amount": amount}), headers)

    def new_payments(self) -> int:
        return int(json.loads(send(self.service_port, "GET", "/count").body)["runs"]) - self.payments

    def case(self, title: str, answers: Sequence[Answer], expected: Sequence[str], payments: int) -> None:
        made = self.new_payments()
        self.payments += made
        # A replay has the body of a response that was not replayed.
        originals = {answer.body for answer in answers if not answer.is_replay}
        holds = [answer.summary for answer in answers] == expected and made == payments
        holds &= all(answer.body in originals for answer in answers)
        self.has_held &= holds
        verdict = "ok" if holds else f"WRONG: expected {', '.join(expected)}, and {payments}"
        print(f"\n{title}", *(f"    {answer}" for answer in answers), f"  payments made: {made}  {verdict}", sep="\n")

    def tell(self) -> None:
        self.case("A retry gets the stored response", [self.pay("order-1"), self.pay("order-1")], ["201", "201 replayed"], 1)
        with ThreadPoolExecutor(4) as pool:
            race = sorted(pool.map(self.pay, ["order-2"] * 4, ["?delay=1"] * 4), key=lambda answer: answer.is_replay)
        self.case("Of four duplicates at once, one runs and three wait for it", race, ["201"] + ["201 replayed"] * 3, 1)
        self.case("The same key with another body is refused", [self.pay("order-3"), self.pay("order-3", amount=9900)], ["201", "422"], 1)
        self.case("Two callers may use the same key", [self.pay("order-4"), self.pay("order-4", caller="bob")], ["201", "201"], 2)
        failing = [self.pay("order-5", "?status=500") for _ in range(2)]
        self.case("A handler that charged and then failed doesn't run again", failing, ["500", "424"], 1)
        busy = [self.pay("order-6", "?busy=1") for _ in range(3)]
        self.case("A 503 is not stored: the retry runs", busy, ["503", "201", "201 replayed"], 1)

    def crash(self) -> None:
        """Kills a second Envoy during a payment. Only a record outside Envoy outlasts that."""
        title = "Envoy crashes during a payment: with `on_abandoned: takeover`, the key heals, and the service resumes the payment"
        if not shutil.which("redis-server"):
            print(f"\n{title}\n  not shown: install redis-server to see this case")
            return

        with bind(0) as for_envoy, bind(0) as for_redis:
            port, redis_port = for_envoy.getsockname()[1], for_redis.getsockname()[1]
        redis = ["redis-server", "--bind", "127.0.0.1", "--port", str(redis_port), "--save", ""]
        envoy = envoy_command(CRASH_CONFIGURATION, port, self.service_port, redis_port)
        query = f"?resume=1&delay={START_SECONDS}"

        with serving("Redis", redis, lambda: listens(redis_port)), ThreadPoolExecutor(1) as pool:
            with serving("Envoy", envoy, lambda: answers(port)) as doomed:
                first = pool.submit(self.pay, "order-7", query, port=port)
                while not self.new_payments() and not first.done():
                    time.sleep(0.05)
                doomed.kill()
            with serving("Envoy", envoy, lambda: answers(port)):
                self.case(title, [self.pay("order-7", query, port=port) for _ in range(2)], ["201", "201 replayed"], 1)

    def invite(self) -> None:
        url, rest = f"http://127.0.0.1:{self.envoy_port}/payments", "-H 'x-account-id: me' -d '{\"amount\":500}'"
        print("\nEnvoy is still running. Try it yourself, and run each line twice:\n")
        for query, key in [("", "my-first"), ("?delay=5", "my-slow"), ("?status=500", "my-failing"), ("?busy=1", "my-busy")]:
            print(f"  curl -i '{url}{query}' -H 'Idempotency-Key: {key}' {rest}")
        print(f"\nThis counts the payments:\n\n  curl http://127.0.0.1:{self.service_port}/count\n\nPress Ctrl-C to stop.", flush=True)


def bind(port: int) -> socket.socket:
    # Envoy sets SO_REUSEPORT, and would share a port with another Envoy. This socket doesn't.
    return socket.create_server(("127.0.0.1", port))


def bind_usual(port: int) -> socket.socket:
    try:
        return bind(port)
    except OSError:
        print(f"Port {port} is in use, so this run takes another one.")
        return bind(0)


def choose_ports() -> tuple[int, int]:
    """Envoy's port and the service's. Both are held at once, so they differ."""
    wanted = os.environ.get("PORT")
    try:
        envoy = bind(int(wanted)) if wanted else bind_usual(ENVOY_PORT)
    except (ValueError, OverflowError):
        sys.exit(f"PORT={wanted}: not a port")
    except OSError as error:
        sys.exit(f"PORT={wanted}: {os.strerror(error.errno or 0)}")
    with envoy, bind_usual(SERVICE_PORT) as service:
        return envoy.getsockname()[1], service.getsockname()[1]


@contextlib.contextmanager
def serving(name: str, command: Sequence[str], is_ready: Callable[[], bool]) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a server, which is ready when the block begins."""
    with tempfile.TemporaryFile("w+") as log, subprocess.Popen(command, cwd=ROOT, stdout=log, stderr=log) as process:
        try:
            deadline = time.monotonic() + START_SECONDS
            while not is_ready():
                if process.poll() is not None or time.monotonic() > deadline:
                    log.seek(0)
                    sys.exit(f"{name} didn't start:\n{log.read()}")
                time.sleep(0.05)
            yield process
        finally:
            process.terminate()


def answers(port: int) -> bool:
    try:
        return send(port, "GET", "/count").status == 200
    except (OSError, http.client.HTTPException):
        return False


def listens(port: int) -> bool:
    with socket.socket() as connection:
        return connection.connect_ex(("127.0.0.1", port)) == 0


def envoy_command(file: str, envoy_port: int, service_port: int, redis_port: int = 0) -> list[str]:
    """Starts Envoy with these ports in place of the file's. The admin interface gets any free one."""
    ports = {"10000": envoy_port, "8080": service_port, "6379": redis_port, "9901": 0}
    configuration = re.sub(r"(?<=port_value: )\d+", lambda usual: str(ports[usual[0]]), (ROOT / file).read_text(encoding="utf-8"))
    return [os.environ["ENVOY_PATH"], "--config-yaml", configuration, "--disable-hot-restart", "--concurrency", "2", "-l", "warning"]


def main() -> None:
    with contextlib.ExitStack() as servers:
        with (ROOT / CONFIGURATION).open(encoding="utf-8") as file:
            # Until both servers listen, another run would take their ports for free.
            fcntl.flock(file, fcntl.LOCK_EX)
            envoy_port, service_port = choose_ports()
            service_command = [sys.executable, "examples/service.py", str(service_port)]
            servers.enter_context(serving("The sample service", service_command, lambda: answers(service_port)))
            envoy = servers.enter_context(serving("Envoy", envoy_command(CONFIGURATION, envoy_port, service_port), lambda: answers(envoy_port)))
        print(f"\nEnvoy    http://127.0.0.1:{envoy_port}  with {CONFIGURATION}")
        print(f"service  http://127.0.0.1:{service_port}  examples/service.py, which has no protection of its own")
        story = Story(envoy_port, service_port)
        story.tell()
        story.crash()
        if not story.has_held:
            sys.exit("\nA case went wrong.")
        if os.environ.get("ONCE", "") in ("", "0"):
            story.invite()
            sys.exit(f"Envoy has ended with status {envoy.wait()}.")


if __name__ == "__main__":
    for stop in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop, lambda *_: sys.exit(0))
    main()
