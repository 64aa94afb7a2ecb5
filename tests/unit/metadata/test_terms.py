"""The terms after outages, forced recoveries and restores (docs/adr/0157)."""

from random import Random

import pytest

from broker.metadata.terms import LEAD_STEP, OUTRUN_MAX, SECONDS_MAX, TERM_MAX, TERMS_BEGIN_MS, term_after, time_to_pass_ms
from tests.support.examples import examples

SECONDS = 30_000_000
NOW_MS = TERMS_BEGIN_MS + 1000 * SECONDS
HOUR_MS = 3_600_000
YEAR_MS = 8_760 * HOUR_MS


def test_a_term_is_the_seconds_since_2026():
    assert term_after(7, NOW_MS - HOUR_MS, NOW_MS) == SECONDS
    assert time_to_pass_ms(7, NOW_MS - HOUR_MS, NOW_MS) == 0


def test_a_start_waits_for_terms_that_have_just_outrun_the_clock():
    term, now_ms = SECONDS + OUTRUN_MAX, NOW_MS + 300
    later_ms = now_ms + time_to_pass_ms(term, NOW_MS, now_ms)
    assert later_ms == NOW_MS + 1000 * (OUTRUN_MAX + 1)
    assert term_after(term, NOW_MS, now_ms) == term_after(term, NOW_MS, later_ms) == term + 1


@pytest.mark.parametrize("ahead", [0, 272, 65_536, 3 * 65_536, 10 * 365 * 86_400])
@pytest.mark.parametrize("seed", range(examples(20)))
def test_each_start_takes_a_term_above_all_earlier_ones(ahead, seed):
    """`ahead`: how far an earlier release, or a wrong clock, has left the term. Each start is from the last disk or from any archive."""
    random, now_ms = Random(seed), NOW_MS
    disks = [(SECONDS + ahead, now_ms)]
    highest = SECONDS + ahead
    for _ in range(100):
        term, written_ms = random.choice([disks[-1], random.choice(disks)])
        now_ms += random.choice([0, 500, 60_000, 20 * HOUR_MS])
        if (term, written_ms) != disks[-1]:
            now_ms += 3_000  # the wait of a copy
        now_ms += time_to_pass_ms(term, written_ms, now_ms)
        term = term_after(term, written_ms, now_ms)
        assert term > highest
        highest = term + random.randrange(3)  # more elections
        disks.append((highest, now_ms))
    assert highest <= SECONDS + ahead + (now_ms - NOW_MS) // 1000 + LEAD_STEP + OUTRUN_MAX


def test_terms_follow_the_clock_again_after_it_was_years_ahead():
    wrong_ms = NOW_MS + 10 * YEAR_MS
    term = term_after(7, NOW_MS, wrong_ms)
    first, second = (term_after(term, wrong_ms, now_ms) for now_ms in (NOW_MS, NOW_MS + 60_000))
    assert term < first <= term + LEAD_STEP
    assert second == first + 60


@pytest.mark.parametrize("wrong_ms", [0, NOW_MS - YEAR_MS, TERMS_BEGIN_MS + 1000 * SECONDS_MAX, NOW_MS + 500 * YEAR_MS])
def test_a_clock_that_is_behind_or_absurd_costs_at_most_two_steps(wrong_ms):
    term = term_after(SECONDS, NOW_MS, wrong_ms)
    assert SECONDS < term < term_after(term, wrong_ms, NOW_MS + HOUR_MS) <= SECONDS + 2 * LEAD_STEP


def test_the_last_terms_are_not_skipped():
    assert term_after(TERM_MAX, NOW_MS, NOW_MS) == TERM_MAX + 1
    assert time_to_pass_ms(TERM_MAX, NOW_MS, NOW_MS) == 0
