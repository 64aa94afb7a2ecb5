"""Retention and compaction of segments that have timestamps of right and of wrong clocks."""

import pytest

from broker.io.ages import Ages, Stretch
from broker.partition.cleaning.scope import groups_of, removable_below
from broker.partition.config import TopicConfig
from broker.replicas.retention import Retention
from tests.unit.replicas.retention_world import HOUR, INTERVAL_MS, World
from wal.api import SegmentSummary

YEAR = 365 * 24 * HOUR
DAY = 24 * HOUR


def fill_with_wrong_clock(world, ahead_ms, count, is_known=True):
    replica = world.replica
    replica.wall_ms += ahead_ms
    stretch = Stretch(replica.wall_ms, replica.wall_ms + 1_000, ahead_ms)
    world.fill(count)
    replica.wall_ms -= ahead_ms
    if is_known:
        world.retention = Retention(INTERVAL_MS, lambda: Ages(replica.wall_ms, (stretch,)))


@pytest.mark.parametrize("ahead_ms", [YEAR, -YEAR])
def test_segments_of_a_wrong_clock_are_deleted_at_their_true_age(ahead_ms):
    world = World(TopicConfig(segment_bytes=3_000, retention_ms=DAY))
    fill_with_wrong_clock(world, ahead_ms, 7)
    assert world.run(DAY - HOUR) == 0
    assert world.run(2 * HOUR) == 70


def test_a_timestamp_from_the_future_does_not_make_later_records_of_its_segment_old():
    world = World(TopicConfig(retention_ms=DAY))
    fill_with_wrong_clock(world, YEAR, 1)
    world.run(DAY - HOUR)
    world.fill(1)
    assert world.run(DAY - HOUR) == 0
    assert world.run(2 * HOUR) == 20


def test_a_right_timestamp_does_not_hide_later_ones_of_a_clock_that_is_behind():
    world = World(TopicConfig(retention_ms=2 * HOUR))
    world.fill(1)
    world.run(HOUR)
    fill_with_wrong_clock(world, -YEAR, 1)
    assert world.run(HOUR + HOUR // 2) == 0
    assert world.run(HOUR) == 20


def test_a_segment_that_began_in_the_future_stops_nothing_even_if_its_clock_is_forgotten():
    world = World(TopicConfig(segment_ms=HOUR, retention_ms=DAY))
    world.fill(1)
    world.replica.wall_ms += YEAR
    assert world.replica.partition.maybe_start_segment(world.replica.partition.segments()[-1])
    world.replica.wall_ms -= YEAR
    for _ in range(26):
        world.fill(1)
        start = world.run(HOUR)
    assert start >= 20


@pytest.mark.parametrize("ahead_ms", [YEAR, -YEAR])
def test_tombstones_keep_their_time_and_are_not_combined_with_those_of_a_wrong_clock(ahead_ms):
    config, compacted_ms = TopicConfig(delete_retention_ms=DAY), 20_000 * DAY
    wrong_ms = compacted_ms + ahead_ms
    segments = [SegmentSummary(at, at, at, at + 1, 100, -1, -1, 0, time_ms) for at, time_ms in enumerate([wrong_ms, compacted_ms + HOUR])]

    def after(hours):
        return Ages(compacted_ms + hours * HOUR, (Stretch(wrong_ms, wrong_ms, ahead_ms),))

    assert [removable_below(segments, config, after(hours)) for hours in (23, 24, 25)] == [0, 1, 2]
    assert groups_of(segments, 2, config, after(2)) == [1, 1]
    assert groups_of(segments, 2, config, after(25)) == [2]
