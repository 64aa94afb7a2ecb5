"""Figures about compaction, for metrics."""

from __future__ import annotations

import pytest

from broker.io.ages import Ages
from broker.partition.cleaning.work import SegmentCleaner
from broker.replicas.retention import Retention
from tests.unit.replicas.compacted import GROUP, Node


def dirty_node() -> Node:
    node = Node()
    for _ in range(20):
        node.produce((b"key", bytes(2000)))
    node.roll()
    return node


def dirty_ratio(node: Node) -> float:
    retention = Retention(1000, lambda: Ages(node.wall_ms))
    retention.run(0, {GROUP: node.partition})
    return retention.topics[node.partition.topic].dirty_ratio


def test_compactions_are_counted_until_the_topic_is_gone() -> None:
    node = dirty_node()
    size = node.group.log.size_bytes
    assert dirty_ratio(node) > 0.9
    node.clean()
    total = node.cleaning.topics[node.partition.topic]
    assert (total.passes, total.failures, total.last_ms, dirty_ratio(node)) == (1, 0, node.wall_ms, 0)
    assert total.removed_bytes == size - node.group.log.size_bytes > 30_000
    node.cleaning.run(node.timers.now, {})
    assert not node.cleaning.topics


def test_an_unreadable_batch_counts_as_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    def unreadable(cleaner: SegmentCleaner, base_offset: int, payload: bytes) -> bytes:
        cleaner._warn(f"offset {base_offset} is unreadable")
        return payload

    monkeypatch.setattr(SegmentCleaner, "payload", unreadable)
    node = dirty_node()
    node.clean()
    assert node.cleaning.topics[node.partition.topic].failures == 1


def test_the_figures_of_the_last_topic_end_with_it() -> None:
    node = dirty_node()
    retention = Retention(1000, lambda: Ages(node.wall_ms))
    retention.run(0, {GROUP: node.partition})
    retention.run(1000, {})
    assert not retention.topics
