"""Whole nodes keep the offsets of an empty group while they point into their partitions."""

import pytest

from broker.coordinator.groups import config, machine
from broker.coordinator.runtime.coordinators import Coordinators
from tests.simulation.test_mirror_revert import Moved

SETTINGS = {"offsets.retention.minutes": "1", "offsets.retention.check.interval.ms": "5000"}


def unused_group(begin, nodes):
    """Two partitions with three records each, and a group whose offsets are past their retention."""
    moved = Moved(begin(2, nodes, (0, 0), SETTINGS), force=False)
    moved.commit({0: 1, 1: 3})
    moved.move.run_for(80)
    return moved


def offsets(moved):
    return [offset for offset, _ in moved.move.committed()]


def test_an_offset_expires_only_when_it_is_below_the_log_start(begin, monkeypatch):
    monkeypatch.setattr(config, "DEFAULT_RETENTION_MS", 60_000)
    moved = unused_group(begin, nodes=3)
    assert offsets(moved) == [1, 3]
    for number in range(2):
        assert not moved.call(number, lambda partition, done: partition.advance_log_start(3, done))
    moved.move.run_for(20)
    assert offsets(moved) == [-1, 3], "the group has read all of the second partition, and must get its next record"


@pytest.mark.parametrize("limit", [(machine, "STATE_BYTES_MAX", 1), (Coordinators, "is_half_full", lambda _: True)], ids=["state", "memory"])
def test_unused_offsets_make_room(begin, monkeypatch, limit):
    monkeypatch.setattr(config, "DEFAULT_RETENTION_MS", 60_000)
    moved = unused_group(begin, nodes=1)
    assert offsets(moved) == [1, 3]
    monkeypatch.setattr(*limit)
    moved.move.run_for(10)
    assert offsets(moved) == [-1, -1]


def test_a_lowered_retention_acts_as_in_kafka(begin):
    assert offsets(unused_group(begin, nodes=1)) == [-1, -1]
