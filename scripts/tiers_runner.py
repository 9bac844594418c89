"""Runs each test in a process of its own, several at a time, and measures it."""

import os
import resource
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass

from tiers_cargo import Test

# The tests have deadlines of their own. This one ends a test that hangs without.
TIMEOUT_SECONDS = 900


@dataclass(frozen=True)
class Job:
    suite: str
    test: Test
    environment: Mapping[str, str]


@dataclass(frozen=True)
class Result:
    job: Job
    has_passed: bool
    output: str
    seconds: float
    cpu_seconds: float


def run_all(jobs: Sequence[Job], at_once: int) -> Iterator[Result]:
    """The results, as the tests end."""
    pool = ThreadPoolExecutor(at_once)
    try:
        for future in as_completed([pool.submit(run, job) for job in jobs]):
            yield future.result()
    finally:
        pool.shutdown(cancel_futures=True)


def run(job: Job) -> Result:
    program = job.test.program
    started = time.monotonic()
    # A file, because a child that outlives the test would keep a pipe open.
    with tempfile.TemporaryFile() as log:
        process = subprocess.Popen(
            [program.executable, "--exact", job.test.path, "--nocapture"],
            cwd=program.folder,
            env={**os.environ, **job.environment},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
        usage = wait(process)
        log.seek(0)
        output = log.read().decode(errors="replace")
    seconds = time.monotonic() - started
    if seconds >= TIMEOUT_SECONDS:
        output += f"\nended after {TIMEOUT_SECONDS} s\n"
    # An ignored test, too, ends with status 0.
    has_passed = process.returncode == 0 and "test result: ok. 1 passed" in output
    return Result(job, has_passed, output, seconds, usage.ru_utime + usage.ru_stime)


def wait(process: "subprocess.Popen[bytes]") -> resource.struct_rusage:
    """Returns the usage of the process and of the children that it has waited for, such as its Envoys."""
    timer = threading.Timer(TIMEOUT_SECONDS, process.kill)
    timer.start()
    try:
        _, status, usage = os.wait4(process.pid, 0)
    finally:
        timer.cancel()
    process.returncode = os.waitstatus_to_exitcode(status)
    return usage
