"""Compares the outcomes of a library's tests with a file in `expected/`.

Such a file has `run_min`, the number of tests that must run without being skipped, and a `[[failure]]` for each cause:

- `reason` explains it.
- `error` is a regular expression for the first line of the error, so that another fault in the same test is noticed.
- `tests` has the pytest IDs.
- `suites` and `targets`, if present, limit where the tests fail. Elsewhere they must pass.
"""

import re
import tomllib
from dataclasses import dataclass


@dataclass
class Failure:
    reason: str
    error: str
    tests: list
    suites: list | None = None
    targets: list | None = None

    def applies(self, suite, target):
        return (self.suites is None or suite in self.suites) and (self.targets is None or target in self.targets)


class Expectations:
    def __init__(self, text, suite, target):
        document = tomllib.loads(text)
        self.run_min = document["run_min"]
        self.failures = {}

        for entry in document.get("failure", []):
            failure = Failure(**entry)
            if failure.applies(suite, target):
                self.failures |= dict.fromkeys(failure.tests, failure)

    def wrong_outcomes(self, outcomes):
        """Describes each test that ran with another outcome than expected."""
        for test, outcome in outcomes.items():
            failure = self.failures.get(test)
            if failure is None:
                if outcome not in ("passed", "skipped"):
                    yield f"{test} is not listed: {outcome}"
            elif not (outcome.startswith("failed") and re.search(failure.error, outcome)):
                yield f"{test} should fail with /{failure.error}/: {outcome}"

    def omissions(self, outcomes):
        """Describes what a run of the whole suite lacks."""
        for test in self.failures:
            if test not in outcomes:
                yield f"{test} is listed, but does not exist"

        count = sum(outcome != "skipped" for outcome in outcomes.values())
        if count < self.run_min:
            yield f"only {count} tests ran, expected {self.run_min}"
