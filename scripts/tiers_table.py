"""Reads tests/tiers.ini, and gives each test its suites."""

import configparser
import pathlib
import shlex
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase

TIERS = ("quick", "test", "test-full", "release-check")


@dataclass(frozen=True)
class Suite:
    """A section of the table, whose first lines explain the fields."""

    name: str
    tier: str
    patterns: Sequence[str]
    exceptions: Sequence[str]
    environment: dict[str, str]
    repeats: bool
    alone: bool

    def matches(self, test: str) -> bool:
        def any_of(patterns: Sequence[str]) -> bool:
            return any(fnmatchcase(test, pattern) for pattern in patterns)

        return any_of(self.patterns) and not any_of(self.exceptions)


def read(table: pathlib.Path) -> list[Suite]:
    parser = configparser.ConfigParser(interpolation=None)
    parser.read_string(table.read_text(encoding="utf-8"), str(table))
    suites = []
    for name in parser.sections():
        section = parser[name]
        unknown = set(section) - {"tier", "tests", "except", "environment", "repeats", "alone"}
        if unknown or section.get("tier") not in TIERS or not section.get("tests"):
            raise configparser.Error(f"[{name}] needs `tests` and a `tier` of {', '.join(TIERS)}; unknown: {sorted(unknown)}")
        variables = (word.partition("=") for word in shlex.split(section.get("environment", "")))
        suites.append(
            Suite(
                name=name,
                tier=section["tier"],
                patterns=section["tests"].split(),
                exceptions=section.get("except", "").split(),
                environment={variable: value for variable, _, value in variables},
                repeats=section.getboolean("repeats", False),
                alone=section.getboolean("alone", False),
            )
        )
    return suites


def home(suites: Sequence[Suite], test: str) -> "Suite | None":
    """The suite that decides a test's tier."""
    return next((suite for suite in suites if not suite.repeats and suite.matches(test)), None)


def runs(suites: Sequence[Suite], suite: Suite, test: str) -> bool:
    return suite.matches(test) if suite.repeats else home(suites, test) is suite


def mistakes(suites: Sequence[Suite], tests: Collection[str]) -> Iterator[str]:
    for test in tests:
        if home(suites, test) is None:
            yield f"{test} is in no tier"
    for suite in suites:
        for pattern in (*suite.patterns, *suite.exceptions):
            if not any(fnmatchcase(test, pattern) for test in tests):
                yield f"[{suite.name}] {pattern} matches no test"
