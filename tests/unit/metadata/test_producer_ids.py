"""Blocks of producer ids, with disks that go back and clocks that are wrong."""

from random import Random

import pytest

from broker.metadata.operations.operations import PRODUCER_ID_BLOCK_SIZE
from broker.metadata.operations.producer_ids import block_start

NOW_MS = 1_800_000_000_000
YEAR_MS = 365 * 86_400_000


def starts(next_id, times_ms):
    found = []
    for now_ms in times_ms:
        found.append(block_start(next_id, now_ms))
        assert found[-1] >= next_id
        next_id = found[-1] + PRODUCER_ID_BLOCK_SIZE
    return found


@pytest.mark.parametrize("archived", [0, 7_000, 1_000 * NOW_MS])
def test_ids_after_a_restore_are_above_the_forgotten_ones(archived):
    forgotten = starts(archived, [NOW_MS] * 50 + [NOW_MS + 10] * 50)
    assert block_start(archived, NOW_MS + 1_000) >= forgotten[-1] + PRODUCER_ID_BLOCK_SIZE


@pytest.mark.parametrize("clock_ms", [0, NOW_MS - YEAR_MS, NOW_MS + 300 * YEAR_MS])
def test_a_wrong_clock_repeats_no_block_and_leaves_ids_that_javascript_holds(clock_ms):
    random = Random(1)
    forgotten, new = (starts(1_000 * NOW_MS, sorted(clock_ms + random.randrange(3_600_000) for _ in range(100))) for _ in range(2))
    assert not set(forgotten) & set(new)
    assert max(new) < 2**53


def test_skipping_ends_long_before_the_ids_do():
    assert block_start(2**53 - 2**50, NOW_MS + 1) == 2**53 - 2**50
