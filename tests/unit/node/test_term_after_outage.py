"""The term to which a group skips after an outage of all nodes."""

import pytest

from broker.node.term_jump import TERMS_BEGIN_MS, term_after_outage

SECONDS = 40_000_000
NOW_MS = TERMS_BEGIN_MS + 1000 * SECONDS


@pytest.mark.parametrize("voters", [1, 2, 3, 5])
def test_the_term_follows_the_clock(voters):
    assert term_after_outage(7, voters, NOW_MS, 100) == SECONDS


@pytest.mark.parametrize("now_ms", [0, NOW_MS, 3 * NOW_MS])
def test_without_a_usable_clock_only_groups_with_a_spare_voter_skip_terms(now_ms):
    assert term_after_outage(SECONDS, 3, now_ms, 100) == SECONDS + 100
    assert term_after_outage(SECONDS, 1, now_ms, 100) == SECONDS + 1
