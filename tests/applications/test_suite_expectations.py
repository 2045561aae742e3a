"""A list of expected failures accepts only the outcomes that it names."""

import pytest
from suite_expectations import Expectations

pytestmark = pytest.mark.quick

LIST = """
run_min = 2

[[failure]]
reason = "Synonyms are not supported."
error = "FT.SYNUPDATE"
targets = ["one-node"]
tests = ["synonyms"]
"""
REFUSED = "failed: FT.SYNUPDATE is not supported"


def problems(outcomes, target="one-node"):
    expected = Expectations(LIST, "library", target)
    return [*expected.wrong_outcomes(outcomes), *expected.omissions(outcomes)]


def test_a_listed_failure_is_accepted_only_on_its_targets():
    outcomes = {"synonyms": REFUSED, "search": "passed"}

    assert problems(outcomes) == []
    assert problems(outcomes, "three-nodes") == [f"synonyms is not listed: {REFUSED}"]


@pytest.mark.parametrize(
    ("outcomes", "message"),
    [
        ({"synonyms": "passed", "search": "passed"}, "synonyms should fail"),
        ({"synonyms": "failed: timeout", "search": "passed"}, "synonyms should fail"),
        ({"synonyms": "skipped", "search": "passed", "tags": "passed"}, "synonyms should fail"),
        ({"synonyms": REFUSED, "search": REFUSED}, "search is not listed"),
        ({"synonyms": REFUSED, "search": "did not finish"}, "search is not listed"),
        ({"search": "passed", "tags": "passed"}, "does not exist"),
        ({"synonyms": REFUSED, "search": "skipped"}, "only 1 tests ran"),
    ],
)
def test_any_other_outcome_is_a_problem(outcomes, message):
    (problem,) = problems(outcomes)

    assert message in problem
