"""A partition with an observer, as used by coordinators: notifications, appends, restart."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from broker.partition.api import AppendResult
from broker.partition.observer import join_state, split_state
from broker.partition.partition import Partition, PartitionContext
from chronik._base.errors import DamageError
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record, read_batches
from tests.unit.partition.fakes import TOPIC_ID, Replica
from wal.api import AppliedState
from wal.entry import Buffer


class Watcher:
    def __init__(self) -> None:
        self.values: list[bytes | None] = []
        self.events: list[str] = []

    def attach(self, log: Any) -> None:
        self.log = log

    def on_data(self, chunks: Sequence[Buffer]) -> None:
        self.values += [record.value for record in read_batches(b"".join(chunks))]

    def on_leadership(self, leading: bool) -> None:
        self.events.append("leads" if leading else "deposed")

    def capture(self) -> bytes:
        return b",".join(value or b"" for value in self.values)

    def restore(self, data: bytes) -> None:
        self.values = [*data.split(b",")] if data else []


class Observed(Replica):
    journal_full = False

    def make_partition(self) -> Partition:
        self.watcher = Watcher()
        context = PartitionContext(
            clock=self.clock,
            wall_time_ms=lambda: self.wall_ms,
            disk_full=lambda: self.full,
            node_id=1,
            observe=lambda topic, index: self.watcher,
            journal_full=lambda: self.journal_full,
        )
        partition = Partition("__consumer_offsets", 0, TOPIC_ID, context)
        partition.restore(None)
        partition.attach(self.group)  # type: ignore[arg-type]
        return partition

    def prepare(self, *values: bytes) -> list[AppendResult]:
        results: list[AppendResult] = []

        def done(result: AppendResult) -> None:
            self.watcher.events.append(result.error.name)
            results.append(result)

        self.partition.append_prepared([build_batch([Record(0, 5, b"k", value)]) for value in values], done)
        return results


@pytest.fixture
def replica() -> Observed:
    replica = Observed()
    replica.lead()
    return replica


def test_observer_gets_records_before_the_append_responds(replica: Observed) -> None:
    results = replica.prepare(b"1", b"2")
    replica.collect()
    assert not results and not replica.watcher.values
    replica.flush()
    replica.commit()
    assert [(one.error, one.base_offset) for one in results] == [(ErrorCode.NONE, 0)]
    assert replica.watcher.values == [b"1", b"2"] and replica.partition.high_watermark == 2


def test_clients_cannot_write_to_internal_topics(replica: Observed) -> None:
    results: list[AppendResult] = []
    replica.partition.append(memoryview(build_batch([Record(0, 5, b"k", b"v")])), -1, results.append)
    assert [one.error for one in results] == [ErrorCode.INVALID_TOPIC_EXCEPTION]


def test_observer_learns_of_lost_leadership_before_its_appends_fail(replica: Observed) -> None:
    replica.prepare(b"1")
    replica.collect()
    never = replica.prepare(b"2")
    replica.depose(2)
    assert replica.watcher.events == ["leads", "deposed", "REQUEST_TIMED_OUT", "NOT_LEADER_OR_FOLLOWER"]
    assert [one.error for one in never] == [ErrorCode.NOT_LEADER_OR_FOLLOWER]
    assert replica.prepare(b"3")[0].error is ErrorCode.NOT_LEADER_OR_FOLLOWER


def test_leadership_depends_on_the_lease(replica: Observed) -> None:
    assert replica.partition.leadership() == (True, True)
    replica.group.lease = False
    assert replica.partition.leadership() == (True, False)
    replica.depose(2)
    assert replica.partition.leadership() == (False, False)


def test_coordinators_go_on_when_the_disk_is_full(replica: Observed) -> None:
    """Their records are few. They stay in the journal until there is space."""
    replica.full = True
    answers = replica.prepare(b"1")
    replica.collect()
    replica.flush()
    replica.commit()
    assert answers[0].error is ErrorCode.NONE and replica.watcher.values == [b"1"]
    replica.journal_full = True
    assert replica.prepare(b"2")[0].error is ErrorCode.KAFKA_STORAGE_ERROR


def test_observer_state_is_stored_with_the_partition_state(replica: Observed) -> None:
    replica.prepare(b"1")
    replica.collect()
    replica.flush()
    replica.commit()
    state = replica.partition.capture()
    assert state is not None
    other = Observed()
    assert other.partition.restore(AppliedState(state.index, state.data)) == state.index
    assert other.watcher.values == [b"1"] and other.partition.high_watermark == 1
    third = Observed()
    third.partition.install(state.index, state.data)
    assert third.watcher.values == [b"1"]


def test_joined_state_round_trip() -> None:
    assert split_state(join_state(b"own", b"observed")) == (b"own", b"observed")
    assert split_state(b"\x96own") == (b"\x96own", b"")
    with pytest.raises(DamageError):
        split_state(join_state(b"own", b"")[:-1])
