"""Calls `docker` and `docker compose` on the engine in DOCKER_HOST."""

import contextlib
import os
import secrets
import socket
import subprocess
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from checks import Failure, expect

ROOT = Path(__file__).resolve().parents[2]
IMAGE = "envoy-idempotency"
BUILD_SECONDS = 3600
# Longer than any `stop_grace_period`.
COMMAND_SECONDS = 600


@dataclass(frozen=True)
class Project:
    """A Compose project with a name of its own. Its commands run in the folder of its Compose file."""

    folder: Path
    environment: Mapping[str, str]

    def compose(self, *arguments: str) -> str:
        return run(["docker", "compose", *arguments], self.folder, self.environment)

    def shell(self, script: str) -> str:
        """Runs a block of the manual, and fails if one of its commands fails."""
        return run(["bash", "-euo", "pipefail", "-c", script], self.folder, self.environment)

    @contextlib.contextmanager
    def background(self, command: str) -> Iterator[None]:
        """Runs one command during the block, and then sends it SIGTERM."""
        shell = ["bash", "-c", f"exec {command}"]
        with subprocess.Popen(shell, cwd=self.folder, env={**os.environ, **self.environment}, stdin=subprocess.DEVNULL) as process:
            try:
                yield
            finally:
                process.terminate()

    def container(self, service: str) -> str:
        return self.compose("ps", "--all", "--quiet", service).strip()


class Engine:
    def __init__(self) -> None:
        # The test creates and removes containers, so it never falls back to a default engine.
        expect(os.environ.get("DOCKER_HOST"), "set DOCKER_HOST to a Docker engine on this machine, such as unix:///var/run/docker.sock")
        self.docker("version")
        self.docker("compose", "version")

    def docker(self, *arguments: str, seconds: float = COMMAND_SECONDS) -> str:
        return run(["docker", *arguments], ROOT, {}, seconds)

    def inspect(self, container: str, field: str) -> str:
        return self.docker("inspect", "--format", f"{{{{{field}}}}}", container).strip()

    def build_image(self) -> None:
        self.docker("build", "--tag", IMAGE, ".", seconds=BUILD_SECONDS)

    @contextlib.contextmanager
    def project(self, folder: Path, **environment: str) -> Iterator[Project]:
        """Removes the project's containers and volumes at the end. After a failure, it prints their logs first."""
        project = Project(folder, {"COMPOSE_PROJECT_NAME": f"containers-test-{secrets.token_hex(4)}", **environment})
        try:
            yield project
        except Failure:
            with contextlib.suppress(Failure):
                print(project.compose("logs", "--tail", "40"), flush=True)
            raise
        finally:
            project.compose("down", "--volumes", "--remove-orphans", "--rmi", "local", "--timeout", "1")
            # Compose doesn't know the further names that examples/compose/deploy.sh gives to images.
            name = project.environment["COMPOSE_PROJECT_NAME"]
            for image in self.docker("images", "--format", "{{.Repository}}", f"{name}-*").split():
                self.docker("rmi", image)


def run(command: list[str], folder: Path, environment: Mapping[str, str], seconds: float = COMMAND_SECONDS) -> str:
    """Returns the standard output of a command that must succeed."""
    try:
        ended = subprocess.run(
            command,
            cwd=folder,
            env={**os.environ, **environment},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=seconds,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Failure(str(error)) from error
    expect(ended.returncode == 0, f"`{' '.join(command)}` ended with {ended.returncode}:\n{ended.stdout[-4000:]}{ended.stderr[-4000:]}")
    return ended.stdout


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [listener.getsockname()[1] for listener in listeners]
