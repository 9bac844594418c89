#!/usr/bin/env python3
"""Builds the tests, checks that each is in a tier of tests/tiers.ini, and runs the suites of that table.

    scripts/tiers.py                  only checks
    scripts/tiers.py quick test       runs these tiers or suites
    scripts/tiers.py test crates/cli  runs only their tests of the packages in these folders
    scripts/tiers.py test -product    leaves out the suites that have a minus sign

Call it through make, which builds the modules and installs the tools. target/test-times/ gets the time of each test.
"""

import collections
import configparser
import os
import string
import sys
import time
from collections.abc import Iterable, Sequence

import tiers_cargo
import tiers_table
from tiers_cargo import ROOT, Test
from tiers_runner import Job, Result, run_all
from tiers_table import TIERS, Suite

TABLE = ROOT / "tests/tiers.ini"
WASM_ONLY = ROOT / "tests/e2e/wasm-only.txt"
TIMES = ROOT / "target/test-times"
# Begins a line in which a test that passes says what it had to leave out.
NOTICE = "NOT CHECKED"
PROGRESS_SECONDS = 30


def main(arguments: Sequence[str]) -> None:
    left_out = [argument[1:] for argument in arguments if argument.startswith("-")]
    names = [argument for argument in arguments if "/" not in argument and not argument.startswith("-")]
    folders = [ROOT / argument for argument in arguments if "/" in argument]
    try:
        suites = tiers_table.read(TABLE)
    except (configparser.Error, ValueError) as error:
        sys.exit(f"tiers: {error}")
    if unknown := set(names) - {*TIERS, *(suite.name for suite in suites)}:
        sys.exit(f"tiers: no tier or suite is named {', '.join(sorted(unknown))}")
    if unknown := set(left_out) - {suite.name for suite in suites}:
        sys.exit(f"tiers: no suite is named {', '.join(sorted(unknown))}")
    if unknown := {str(folder) for folder in folders if not (folder / "Cargo.toml").is_file()}:
        sys.exit(f"tiers: no package is in {', '.join(sorted(unknown))}")
    tests = tiers_cargo.build()
    check(suites, tests)
    if not names:
        print(f"Each of the {len(tests):,} tests is in a tier.")
        return
    tests = [test for test in tests if not folders or test.program.folder in folders]
    chosen = [suite for suite in suites if suite.tier in names or suite.name in names]
    chosen = [suite for suite in chosen if suite.name not in left_out]
    started = time.monotonic()
    # Tests that wait for processes leave cores idle, so one more of them runs at a time.
    at_once = int(os.environ.get("RUST_TEST_THREADS") or len(os.sched_getaffinity(0)) + 1)
    results = run(jobs(suites, [suite for suite in chosen if not suite.alone], tests), at_once)
    results += run(jobs(suites, [suite for suite in chosen if suite.alone], tests), 1)
    record_times(results)
    failed = [result.job for result in results if not result.has_passed]
    for job in failed:
        print(f"FAILED [{job.suite}] {job.test.name}")
    verdict = f"{len(failed):,} of {len(results):,} tests failed" if failed else f"{len(results):,} tests passed"
    line = f"{verdict} in {time.monotonic() - started:.0f} s{rest(suites, chosen, tests)}."
    if left_out:
        line += f" Left out: {', '.join(left_out)}."
    (TIMES / "summary.txt").write_text(line + "\n")
    print(line)
    sys.exit(1 if failed or not results else 0)


def check(suites: Sequence[Suite], tests: Sequence[Test]) -> None:
    mistakes = [*tiers_table.mistakes(suites, [test.name for test in tests])]
    mistakes += [f"{function} is in no test program" for function in tiers_cargo.uncompiled(tests)]
    if mistakes:
        sys.exit("\n".join([*mistakes, f"tiers: see {TABLE.relative_to(ROOT)}"]))


def jobs(suites: Sequence[Suite], chosen: Iterable[Suite], tests: Sequence[Test]) -> list[Job]:
    wasm_only = [line for line in WASM_ONLY.read_text().splitlines() if line and not line.startswith("#")]
    found = []
    for suite in chosen:
        try:
            variables = {**os.environ, "ROOT": str(ROOT)}
            environment = {name: string.Template(text).substitute(variables) for name, text in suite.environment.items()}
        except KeyError as variable:
            sys.exit(f"tiers: [{suite.name}] needs {variable}, which make sets")
        own = [test for test in tests if tiers_table.runs(suites, suite, test.name)]
        if environment.get("IDEMPOTENCY_HOST") == "native":
            own = [test for test in own if not any(name in test.path for name in wasm_only)]
        found += [Job(suite.name, test, environment) for test in own]
    return found


def run(jobs: Sequence[Job], at_once: int) -> list[Result]:
    results: list[Result] = []
    notices = set()
    reported = time.monotonic()
    for result in run_all(jobs, at_once):
        results.append(result)
        if not result.has_passed:
            print(f"--- FAILED [{result.job.suite}] {result.job.test.name}\n{result.output}", flush=True)
        notices |= {line[line.index(NOTICE) :] for line in result.output.splitlines() if NOTICE in line}
        if time.monotonic() - reported > PROGRESS_SECONDS:
            print(f"{len(results):,} of {len(jobs):,} tests have run", flush=True)
            reported = time.monotonic()
    for notice in sorted(notices):
        print(notice)
    return results


def record_times(results: Iterable[Result]) -> None:
    """Writes a file for each suite, with its slowest test first, and prints each suite's sums."""
    TIMES.mkdir(parents=True, exist_ok=True)
    by_suite = collections.defaultdict(list)
    for result in sorted(results, key=lambda result: -result.seconds):
        by_suite[result.job.suite].append(result)
    for suite, own in sorted(by_suite.items()):
        lines = [f"{it.seconds:.2f}\t{it.cpu_seconds:.2f}\t{it.job.test.name}\n" for it in own]
        (TIMES / f"{suite}.tsv").write_text("seconds\tcpu_seconds\ttest\n" + "".join(lines))
        print(f"{suite:16} {len(own):5,} tests, {sum(result.cpu_seconds for result in own):4.0f} s of CPU time")


def rest(suites: Sequence[Suite], chosen: Sequence[Suite], tests: Sequence[Test]) -> str:
    """Says which later tiers have the tests that have not run."""
    homes = (tiers_table.home(suites, test.name) for test in tests)
    counts = collections.Counter(suite.tier for suite in homes if suite and suite not in chosen)
    last = max(TIERS.index(suite.tier) for suite in chosen)
    others = [f"{counts[tier]:,} more in `make {tier}`" for tier in TIERS[last + 1 :] if counts[tier]]
    return f"; {', '.join(others)}" if others else ""


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except KeyboardInterrupt:
        sys.exit(130)
