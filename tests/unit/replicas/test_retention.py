"""Periodic work on the logs of a node: new segments by age, deletion of expired records, sizes of topics."""

from __future__ import annotations

import logging

import pytest

from broker.partition.config import TopicConfig
from broker.partition.retention import entries_bytes
from broker.replicas.retention import ROUND_MS, Deleted, TopicLogs
from tests.unit.replicas.retention_world import HOUR, INTERVAL_MS, World
from wal.entry import GroupId


def test_expired_segments_are_deleted_at_the_check_interval(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    world = World(TopicConfig(segment_bytes=3_000, retention_ms=HOUR))
    world.fill(7)
    assert world.run() == 0
    world.replica.wall_ms += 2 * HOUR
    world.fill(1)
    assert world.run(INTERVAL_MS - 1) == 0
    size = sum(map(entries_bytes, world.replica.partition.segments()[:3]))
    assert world.run(1) == 60
    assert caplog.messages == ["topic-0 term 1: deleted 3 segments up to offset 60: older than retention.ms=3600000"]
    assert world.retention.deleted == {"topic": Deleted(60, size, world.replica.wall_ms)}


def test_a_full_log_is_checked_as_soon_as_a_segment_begins() -> None:
    """Otherwise a fast producer could fill the disk within one check interval."""
    world = World(TopicConfig(segment_bytes=3_000, retention_bytes=5_000))
    world.run()
    world.fill(12)
    world.retention.check_soon(world.replica.group.group_id)
    assert world.run(500) == 60


def test_only_the_leader_deletes() -> None:
    world = World(TopicConfig(segment_bytes=3_000, retention_bytes=0))
    world.fill(7)
    world.replica.depose(2)
    assert world.run() == 0
    world.replica.lead(3)
    assert world.run(INTERVAL_MS) == 70


@pytest.mark.parametrize(("compacted", "deletes", "start"), [(True, False, 0), (True, True, 70), (False, True, 70)])
def test_cleanup_policy(compacted: bool, deletes: bool, start: int) -> None:
    world = World(TopicConfig(segment_bytes=3_000, retention_bytes=0, compacted=compacted, deletes=deletes))
    world.fill(7)
    assert world.run() == start


def test_a_deletion_is_proposed_once_until_it_is_decided() -> None:
    world = World(TopicConfig(segment_bytes=3_000, retention_bytes=0))
    world.fill(7)
    world.retention.run(0, world.partitions)
    world.retention.run(INTERVAL_MS, world.partitions)
    world.replica.depose(2)
    assert world.retention.deleted == {}
    world.replica.lead(3)
    assert world.run(2 * INTERVAL_MS) == 70
    assert world.retention.deleted["topic"].records == 70


def test_an_idle_partition_deletes_everything_and_begins_a_new_segment() -> None:
    world = World(TopicConfig(retention_ms=HOUR))
    world.fill(3)
    world.run()
    assert world.run(HOUR + INTERVAL_MS) == 30
    world.run(ROUND_MS)
    assert [(segment.first_offset, segment.end_offset) for segment in world.replica.partition.segments()] == [(0, 30), (30, 30)]


def test_sizes_are_those_of_the_last_round() -> None:
    world = World(TopicConfig(segment_bytes=3_000))
    began = world.replica.wall_ms
    world.fill(3)
    assert world.retention.topics == {}
    world.run(5)
    segments = world.replica.partition.segments()
    assert world.retention.topics == {"topic": TopicLogs(sum(segment.size_bytes for segment in segments), 2, began)}
    world.fill(3)
    world.run(ROUND_MS - 1)
    assert world.retention.topics["topic"].segments == 2
    world.run(1)
    assert world.retention.topics["topic"].segments == 3


def test_a_round_takes_several_turns_and_skips_replicas_that_are_gone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("broker.replicas.retention.SEGMENTS_PER_TURN", 2)
    world = World(TopicConfig())
    one = world.replica.partition
    groups = {GroupId(bytes([number]) * 20): one for number in range(5)}
    retention = world.retention
    retention.run(0, groups)
    assert retention.topics == {}
    del groups[GroupId(bytes(20))]
    retention.run(500, groups)
    retention.run(1_000, groups)
    assert retention.topics["topic"].segments == 4


def test_a_busy_partition_does_not_stop_the_retention_of_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("broker.replicas.retention.SEGMENTS_PER_TURN", 3)
    busy, idle = World(TopicConfig(segment_bytes=3_000)), World(TopicConfig(segment_bytes=3_000, retention_ms=HOUR))
    busy.fill(7)
    idle.fill(7)
    idle.replica.wall_ms += 2 * HOUR
    monkeypatch.setattr(World, "partitions", {b"busy": busy.replica.partition, **idle.partitions})
    idle.retention.check_soon(b"busy")
    assert idle.run() > 0
