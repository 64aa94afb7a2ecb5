"""Compares the results of Kafka's tests with the list of expected failures."""

from __future__ import annotations

from tests.conformance.kafka_tests.jvm import HERE, Result

LIST = HERE / "expected_failures.txt"
UNEXPECTED_FAILURE = "FAILED"
UNEXPECTED_PASS = "PASSED, BUT IS LISTED"
VARIES = "the outcome varies"
"""End of the reason of a test that depends on a race, and so may also pass."""


def expected_failures(text: str) -> dict[str, str]:
    """Parse the list. Returns the reason for the name of each test."""
    reasons = {}
    reason = ""
    for line in text.splitlines():
        if line.startswith(" "):
            reasons[line.strip()] = reason
        elif line and not line.startswith("#"):
            reason = line
    return reasons


def verdict(result: Result, reason: str | None) -> str:
    """Name the row of the summary for a result. `reason` is from the list, and begins with its kind and a colon."""
    if result.outcome == "skipped":
        return f"skipped: {result.message}"
    may_pass = reason is not None and reason.endswith(VARIES)
    if result.outcome == "passed" and not may_pass:
        return "passed" if reason is None else UNEXPECTED_PASS
    return UNEXPECTED_FAILURE if reason is None else f"listed: {reason.partition(':')[0]}"
