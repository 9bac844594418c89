#!/usr/bin/env python3
"""Prints the path of an Envoy for tests, which loads these modules without compiling them.

    scripts/precompiled_envoy.py MODULE…

An Envoy compiles each module once, and V8's machine code is copied out of that process. The printed program starts Envoy
with the library of dev/precompiled, which gives it that code. The code fits one Envoy and one processor, and V8 doesn't check it, so
this is for tests only. If V8's private layout or the machine doesn't allow it, the unchanged Envoy is printed.
"""

import fcntl
import hashlib
import json
import re
import shlex
import shutil
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parent.parent
CACHE = ROOT / "target/precompiled"
START_SECONDS = 600
# V8 reserves larger regions for itself. Envoy's heap is in smaller ones.
MAX_REGION_BYTES = 1 << 28
MAX_SERIALIZED_BYTES = 1 << 26
# The upper half of the number with which V8's serialized code begins.
CODE_MAGIC = b"\xde\xc0"
WRITABLE_MAPPING = re.compile(r"(?ms)^(?P<start>[0-9a-f]+)-(?P<end>[0-9a-f]+) rw.*?^Rss: +(?P<resident>\d+)")
SECTION_NAME = re.compile(rb"precompiled_wee8_v[0-9.]+_linux_(?:x86_64|aarch64)")
PLUGIN = {"store": {"shared_data": {}}, "rules": [{"name": "all", "match": {"path": {"prefix": "/"}}, "scope": [{"header": "x-account-id"}]}]}


class Unavailable(Exception):
    """This Envoy or this machine can't use precompiled modules."""


class Region(NamedTuple):
    address: int
    content: bytes


def leb128(number: int) -> bytes:
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*encoded, number])


def with_length(content: bytes) -> bytes:
    return leb128(len(content)) + content


def write_bootstrap(folder: Path, module: Path, **vm_settings: bool) -> Path:
    types = "type.googleapis.com/envoy.extensions.filters"
    plugin = {
        "vm_config": {"runtime": "envoy.wasm.runtime.v8", "code": {"local": {"filename": str(module)}}, **vm_settings},
        "configuration": {"@type": "type.googleapis.com/google.protobuf.StringValue", "value": json.dumps(PLUGIN)},
    }
    manager = {
        "@type": f"{types}.network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": "precompile",
        "route_config": {},
        "http_filters": [
            {"name": "idempotency", "typed_config": {"@type": f"{types}.http.wasm.v3.Wasm", "config": plugin}},
            {"name": "router", "typed_config": {"@type": f"{types}.http.router.v3.Router"}},
        ],
    }
    listener = {
        "address": {"socket_address": {"address": "127.0.0.1", "port_value": 0}},
        "filter_chains": [{"filters": [{"name": "http", "typed_config": manager}]}],
    }
    bootstrap = folder / "envoy.json"
    bootstrap.write_text(json.dumps({"static_resources": {"listeners": [listener]}}))
    return bootstrap


def read_heap(pid: int) -> list[Region]:
    regions = []
    with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        for mapping in WRITABLE_MAPPING.finditer(Path(f"/proc/{pid}/smaps").read_text()):
            start = int(mapping["start"], 16)
            end = int(mapping["end"], 16)
            if mapping["resident"] == "0" or end - start > MAX_REGION_BYTES:
                continue
            try:
                memory.seek(start)
                regions.append(Region(start, memory.read(end - start)))
            except OSError:
                continue  # Envoy has unmapped it meanwhile.
    return regions


def heap_after_compiling(envoy: Path, module: Path, folder: Path) -> list[Region]:
    # With the setting, Envoy also puts together the name of the section that it would read.
    bootstrap = write_bootstrap(folder, module, allow_precompiled=True)
    log = folder / "envoy.log"
    command = [str(envoy), "-c", str(bootstrap), "--disable-hot-restart", "--concurrency", "1"]
    deadline = time.monotonic() + START_SECONDS

    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            while "starting main dispatch loop" not in log.read_text():
                if process.poll() is not None or time.monotonic() > deadline:
                    raise Unavailable(f"Envoy didn't start with {module}: {log.read_text().splitlines()[-3:]}")
                time.sleep(0.05)
            return read_heap(process.pid)
        finally:
            process.kill()


def find_all(heap: list[Region], needle: bytes) -> Iterator[tuple[Region, int]]:
    for region in heap:
        offset = region.content.find(needle)
        while offset >= 0:
            yield region, offset
            offset = region.content.find(needle, offset + 1)


def serialized_candidates(heap: list[Region], module: bytes) -> Iterator[bytes]:
    """Yields what may be the buffer that V8 keeps for the workers' VMs: the module's length, the module, and its code."""
    head = with_length(module)

    for region, start in find_all(heap, head):
        if region.content[start + len(head) + 2 : start + len(head) + 4] != CODE_MAGIC:
            continue
        # The buffer's owner holds its size, and then a pointer to it. The allocator has such pointers too.
        for owner, pointer in find_all(heap, struct.pack("<Q", region.address + start)):
            size = int.from_bytes(owner.content[pointer - 8 : pointer], "little")
            if len(head) < size < MAX_SERIALIZED_BYTES:
                yield region.content[start : start + size]


def find_section_name(heap: list[Region]) -> bytes:
    for region in heap:
        if name := SECTION_NAME.search(region.content):
            return name[0]
    raise Unavailable("this Envoy names no section for precompiled code")


def write_wrapper(wrapper: Path, envoy: Path, library: Path, modules: Path) -> None:
    variables = f"LD_PRELOAD={shlex.quote(str(library))} PRECOMPILED_MODULES={shlex.quote(str(modules))}"
    draft = wrapper.with_suffix(".new")
    draft.write_text(f'#!/bin/sh\n{variables} exec {shlex.quote(str(envoy))} "$@"\n')
    draft.chmod(0o755)
    draft.replace(wrapper)


def precompile(envoy: Path, library: Path, module: Path) -> bytes:
    """Returns the module with its machine code, once Envoy has shown that it reads and accepts that code."""
    plain = module.read_bytes()

    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        heap = heap_after_compiling(envoy, module, folder)
        section_name = with_length(find_section_name(heap))

        trial = folder / "modules/trial.wasm"
        trial.parent.mkdir()
        write_wrapper(folder / "envoy", envoy, library, trial.parent)
        validate = [str(folder / "envoy"), "--mode", "validate", "-c", str(write_bootstrap(folder, module))]

        def is_accepted(serialized: bytes) -> bool:
            trial.write_bytes(plain + b"\0" + with_length(section_name + serialized))
            return subprocess.run(validate, cwd=folder, capture_output=True, check=False).returncode == 0

        without_code = with_length(plain) + bytes(64)
        if is_accepted(without_code):
            raise Unavailable(f"Envoy doesn't read its files through {library.name}")
        for serialized in serialized_candidates(heap, plain):
            if is_accepted(serialized):
                return trial.read_bytes()

    raise Unavailable("V8's code was not found in Envoy's memory")


def digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()[:16]


def folder_of(envoy: Path) -> Path:
    """Returns the folder of the code that fits this Envoy and this processor."""
    status = envoy.stat()
    features = re.search(r"(?m)^(flags|Features).*", Path("/proc/cpuinfo").read_text())
    return CACHE / digest(f"{envoy} {status.st_size} {status.st_mtime_ns} {features and features[0]}".encode())


def prepare(envoy: Path, library: Path, modules: list[Path], folder: Path) -> Path:
    precompiled = folder / "modules"
    precompiled.mkdir(parents=True, exist_ok=True)

    for module in modules:
        # A new build replaces the code of the last one at that path.
        file = precompiled / f"{digest(bytes(module))}.wasm"
        if not (file.exists() and file.read_bytes().startswith(module.read_bytes())):
            draft = folder / "draft.wasm"
            draft.write_bytes(precompile(envoy, library, module))
            draft.replace(file)

    # Cargo replaces its own file while tests run.
    shutil.copyfile(library, folder / "draft.so")
    own_library = (folder / "draft.so").replace(folder / library.name)
    write_wrapper(folder / "envoy", envoy, own_library, precompiled)
    return folder / "envoy"


def build_library() -> Path:
    # In a folder of its own, it never waits for a build of the tests.
    folder = CACHE / "build"
    command = ["cargo", "build", "--quiet", "--locked", "--package", "idempotency-precompiled", "--target-dir", str(folder)]
    subprocess.run(command, cwd=ROOT, check=True)
    return folder / "debug/libprecompiled.so"


def printed_path(script: str) -> Path:
    printed = subprocess.run([ROOT / "scripts" / script], stdout=subprocess.PIPE, text=True, check=True).stdout
    return Path(printed.strip()).absolute()


def main() -> None:
    modules = [Path(argument).resolve() for argument in sys.argv[1:]]
    if not modules:
        sys.exit(__doc__)
    for module in modules:
        if not module.is_file():
            sys.exit(f"precompiled_envoy: {module} is missing")

    library = build_library()
    envoy = printed_path("install-envoy.sh")
    folder = folder_of(envoy)
    folder.mkdir(parents=True, exist_ok=True)
    attempt = digest(b"".join(file.read_bytes() for file in [Path(__file__), library, *modules]))
    failure = folder / f"failed-{attempt}"

    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not failure.exists():
            try:
                print(prepare(envoy, library, modules, folder))
                return
            except (Unavailable, OSError) as error:
                failure.write_text(f"{error}\n")
                print(f"precompiled_envoy: {error}. The tests take longer, since each Envoy compiles its module.", file=sys.stderr)

    print(envoy)


if __name__ == "__main__":
    main()
