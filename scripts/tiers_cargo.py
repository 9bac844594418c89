"""Builds the workspace's test programs with Cargo, and lists their tests."""

import json
import os
import pathlib
import re
import subprocess
import sys
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Any

ROOT = pathlib.Path(__file__).resolve().parent.parent
# The Makefile's selection of packages and features. With another, Cargo would compile the dependencies again.
WORKSPACE = re.findall(r"^WORKSPACE := (.*)", (ROOT / "Makefile").read_text(encoding="utf-8"), re.MULTILINE)[0].split()
TEST_FUNCTION = re.compile(r"^ *#\[(?:tokio::)?test\b.*\n(?: *#\[.*\n)* *(?:pub )?(?:async )?fn (\w+)", re.MULTILINE)


@dataclass(frozen=True)
class Program:
    """A test target under its own name, or a package's unit tests under the package's name."""

    name: str
    executable: str
    folder: pathlib.Path


@dataclass(frozen=True)
class Test:
    program: Program
    path: str

    @property
    def name(self) -> str:
        return f"{self.program.name}/{self.path}"


def output(*command: str) -> str:
    ended = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
    if ended.returncode != 0:
        sys.exit(f"tiers: `{' '.join(command)}` failed")
    return ended.stdout


def build() -> list[Test]:
    packages = json.loads(output("cargo", "metadata", "--locked", "--no-deps", "--format-version", "1"))["packages"]
    names = {package["id"]: package["name"] for package in packages}
    # `--tests` leaves out the targets with `test = false`, and can't be combined with `--test`.
    targets = (target for package in packages for target in package["targets"])
    others = [f"--test={target['name']}" for target in targets if target["kind"] == ["test"] and not target["test"]]
    command = ["cargo", "build", "--message-format=json-render-diagnostics", *WORKSPACE]
    printed = output(*command, "--tests") + output(*command, *others)
    messages: list[dict[str, Any]] = [json.loads(line) for line in printed.splitlines()]
    tests = []
    for message in messages:
        if message["reason"] == "compiler-artifact" and message["profile"]["test"]:
            target = message["target"]
            name = target["name"] if target["kind"] == ["test"] else names[message["package_id"]]
            program = Program(name, message["executable"], pathlib.Path(message["manifest_path"]).parent)
            tests += [Test(program, path) for path in listed(program)]
    return tests


def listed(program: Program) -> Iterator[str]:
    for line in output(program.executable, "--list", "--format", "terse").splitlines():
        yield line.removesuffix(": test")


def uncompiled(tests: Collection[Test]) -> Iterator[str]:
    """The test functions in the source that no program has: in a file without its `mod`, or in a target with `test = false`."""
    known = {part for test in tests for part in test.path.split("::")}
    for top in ("src", "crates", "dev", "tests"):
        for folder, _, files in os.walk(ROOT / top):
            for path in (pathlib.Path(folder, file) for file in files if file.endswith(".rs")):
                for function in TEST_FUNCTION.findall(path.read_text(encoding="utf-8")):
                    if function not in known:
                        yield f"{path.relative_to(ROOT)}::{function}"
