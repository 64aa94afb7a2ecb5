"""The verdicts of `make conformance SUITE=kafka_tests`, which need no Java."""

import pytest

from tests.conformance.kafka_tests.__main__ import report
from tests.conformance.kafka_tests.jvm import Result
from tests.conformance.kafka_tests.verdict import LIST, expected_failures

REASONS = expected_failures("# comment\n\nwording: other words\n    A.listed\n")


@pytest.mark.parametrize(
    ("name", "outcome", "status"),
    [("A.other", "passed", 0), ("A.other", "skipped", 0), ("A.listed", "failed", 0), ("A.other", "failed", 1), ("A.listed", "passed", 1)],
)
def test_only_expected_outcomes_pass(name, outcome, status):
    assert report([name], {name: Result(outcome, "")}, REASONS) == status


@pytest.mark.parametrize("outcome", ["passed", "failed"])
def test_a_test_that_is_listed_as_a_race_may_have_either_outcome(outcome):
    reasons = expected_failures("Raft: needs a leader for a moment; the outcome varies\n    A.racing\n")
    assert report(["A.racing"], {"A.racing": Result(outcome, "")}, reasons) == 0


def test_an_unfinished_run_fails():
    assert report(["A.other"], {}, REASONS) == 1


def test_each_listed_test_has_a_reason_of_a_known_kind():
    kinds = {reason.partition(":")[0] for reason in expected_failures(LIST.read_text()).values()}
    assert kinds <= {"internals", "wording", "number", "order", "Raft", "intended"}
