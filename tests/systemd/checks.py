"""Assertions, and waiting with a deadline."""

import time
from collections.abc import Callable


class Failure(Exception):
    pass


def expect(holds: object, otherwise: str) -> None:
    if not holds:
        raise Failure(otherwise)


def until(what: str, probe: Callable[[], object], seconds: float = 90) -> None:
    deadline = time.monotonic() + seconds
    while not probe():
        expect(time.monotonic() < deadline, f"waited {seconds} s until {what}")
        time.sleep(0.2)
