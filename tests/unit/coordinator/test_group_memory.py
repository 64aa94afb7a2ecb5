"""Members and groups that have left take no memory, however long their timeouts were."""

from __future__ import annotations

import gc
import tracemalloc
from collections.abc import Callable

import pytest

from broker.coordinator.groups import machine
from chronik._kafka.errors import ErrorCode
from tests.unit.coordinator.support import TOPIC_ID, Groups

LONGEST = {"session_ms": 1_800_000, "rebalance_ms": 2**31 - 1}
LARGE_BYTES = 30_000
TIMES = 100


def join_and_leave(groups: Groups, _number: int) -> None:
    """Another member keeps the group alive."""
    member = groups.join(known=True, **LONGEST).value.member_id
    groups.join(member=member, known=True, metadata=bytes(LARGE_BYTES), **LONGEST)
    assert groups.leave(member) is ErrorCode.NONE


def get_an_id_and_leave(groups: Groups, number: int) -> None:
    name = str(number).zfill(LARGE_BYTES)
    assert groups.leave(groups.join(name, known=True, **LONGEST).value.member_id, group=name) is ErrorCode.NONE


def join_and_fail(groups: Groups, number: int) -> None:
    groups.join(str(number), metadata=bytes(LARGE_BYTES), **LONGEST)
    groups.machine.rebalancer.restore(str(number))


def rebalance(groups: Groups, number: int) -> None:
    (member,) = groups.machine.rebalancer.groups["g"].members
    for step in range(10):
        assert groups.join(member=member, metadata=bytes((number, step)), **LONGEST).value.error is ErrorCode.NONE


@pytest.mark.slow
@pytest.mark.parametrize("cycle", [join_and_leave, get_an_id_and_leave, join_and_fail, rebalance])
def test_a_cycle_of_requests_leaves_no_memory_behind(cycle: Callable[[Groups, int], None]) -> None:
    groups = Groups()
    groups.stable_group(1, **LONGEST)
    tracemalloc.start()
    try:
        for number in range(TIMES):
            cycle(groups, number)
        gc.collect()
        assert tracemalloc.get_traced_memory()[0] < TIMES * LARGE_BYTES // 10
    finally:
        tracemalloc.stop()


def test_the_names_of_groups_count_as_memory_of_their_members() -> None:
    groups = Groups()
    groups.memory.limit_bytes = 10 * LARGE_BYTES
    for number in range(50):
        groups.join(str(number).zfill(LARGE_BYTES), known=True, **LONGEST)
        groups.advance(1_000)
    assert len(groups.machine.rebalancer.groups) == 9


def test_joins_cannot_fill_the_stored_state(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    monkeypatch.setattr(machine, "STATE_BYTES_MAX", 1_000_000)
    groups = Groups()
    (honest,) = groups.stable_group(1, **LONGEST)
    for number in range(20):
        joined = groups.join(str(number), type="\N{GRINNING FACE}".zfill(LARGE_BYTES))
        groups.advance(3_000)
        groups.leave(joined.value.member_id, group=str(number))
    assert joined.value.error is ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert len(groups.machine.state.entries) == 1 + 1_000_000 // (4 * LARGE_BYTES)
    assert caplog.text.count("delete unused groups") == 1
    again = groups.join(member=honest.member_id).value
    assert groups.sync(again, {again.member_id: bytes(100_000)}).value.error is ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert groups.sync(again, {again.member_id: bytes(100)}).value.error is ErrorCode.NONE


def test_heartbeats_are_handled_while_the_backlog_is_full() -> None:
    groups = Groups()
    (member,) = groups.stable_group(1)
    backlog = groups.machine.shard.backlog
    backlog.memory.set(backlog.limit_bytes)
    for _ in range(10):
        groups.advance(3_000)
        assert groups.beat(member.generation_id, member.member_id) is ErrorCode.NONE
        assert groups.beat(member.generation_id, "removed") is ErrorCode.UNKNOWN_MEMBER_ID
    backlog.memory.set(0)
    groups.advance(1_000)
    assert groups.beat(member.generation_id, member.member_id) is ErrorCode.NONE


def test_offsets_of_a_deleted_topic_are_removed_when_the_backlog_has_room() -> None:
    groups = Groups()
    groups.commit_offset(9)
    backlog = groups.machine.shard.backlog
    backlog.memory.set(backlog.limit_bytes)
    groups.machine.forget_topic("t", TOPIC_ID)
    backlog.memory.set(0)
    groups.advance(1_000)
    assert not groups.machine.state.entries


def test_background_work_does_not_pile_up_while_the_backlog_stays_full() -> None:
    groups = Groups()
    groups.commit_offset(9)
    backlog, timers = groups.machine.shard.backlog, groups.clock.pending_timers
    backlog.memory.set(backlog.limit_bytes)
    for _ in range(100):
        groups.machine.forget_topic("t", TOPIC_ID)
        groups.advance(1_000)
    assert groups.clock.pending_timers <= timers + 10
