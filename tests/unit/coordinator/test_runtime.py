"""The shared runtime of coordinators: order per key, one append at a time, and results after a loss of leadership."""

from __future__ import annotations

import pytest

from broker.coordinator.runtime.machine import Applied, LostError, Outcome, Write
from broker.coordinator.runtime.shard import APPENDED_TOGETHER_MAX, RUN_PER_TURN, Shard
from broker.memory import MemoryBudget
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.records.reader import read_batches
from tests.support.clock import ManualClock
from tests.unit.coordinator.support import Replicas


class Register:
    """Stores the last value of each key."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes | None] = {}
        self.markers: list[tuple[int, int, bool]] = []
        self.leading = False

    def attach(self, shard: Shard) -> None:
        self.shard = shard

    def replay(self, record: Applied) -> None:
        self.values[record.key or b""] = record.value

    def replay_marker(self, producer_id: int, producer_epoch: int, committed: bool) -> None:
        self.markers.append((producer_id, producer_epoch, committed))

    @property
    def memory_bytes(self) -> int:
        return 0

    def capture(self) -> bytes:
        return b""

    def restore(self, data: bytes) -> None:
        self.values = {}

    def lead(self, term: int) -> None:
        self.leading = True

    def depose(self) -> None:
        self.leading = False


class World(Replicas):
    def __init__(self) -> None:
        super().__init__(Register, Register.attach, ManualClock())
        self.auto = False
        self.results: list[object] = []

    def write(self, key: str, value: bytes, shared: bool = False, exclusive: bool = False) -> None:
        """Submit an operation that appends to the value it reads, so that the order of operations is visible."""

        def run() -> Outcome[bytes]:
            before = self.machine.values.get(key.encode(), b"")
            return Outcome(before + value, [Write(key.encode(), before + value)], exclusive=exclusive)

        self.shards[self.leader].submit(key, run, self.results.append, lambda error: self.results.append((type(error), error.code)), shared)

    def fail(self, error: KafkaError) -> None:
        self.results.append(error.code)

    def commit(self) -> None:
        self.clock.turn()
        super().commit()
        self.clock.turn()


@pytest.fixture
def world() -> World:
    return World()


def test_operations_of_a_key_run_in_order(world: World) -> None:
    for value in (b"1", b"2", b"3"):
        world.write("a", value)
    world.clock.turn()
    assert world.results == []
    for _ in range(3):
        world.commit()
    assert world.results == [b"1", b"12", b"123"]
    assert [shard.machine.values for shard in world.shards] == [{b"a": b"123"}] * 3  # type: ignore[attr-defined]


def test_operations_of_different_keys_share_one_append(world: World) -> None:
    for key in "abc":
        world.write(key, b"1")
    world.clock.turn()
    assert len(world.pending) == 1
    world.write("d", b"1")
    world.clock.turn()
    assert len(world.pending) == 1, "later operations wait for the next append"
    world.commit()
    world.commit()
    assert world.results == [b"1"] * 4
    assert [len(list(read_batches(batch))) for batch in world.batches] == [3, 1]


def test_shared_operations_do_not_wait_for_each_other_but_exclusive_ones_do(world: World) -> None:
    world.write("a", b"1", shared=True)
    world.write("a", b"2", shared=True)
    world.write("a", b"3")
    world.write("a", b"4", shared=True)
    world.commit()
    assert world.results == [b"1", b"2"]
    world.commit()
    assert world.results == [b"1", b"2", b"23"]
    world.commit()
    assert world.results[-1] == b"234"


def test_shared_operation_can_be_exclusive_until_applied(world: World) -> None:
    world.write("a", b"1", shared=True, exclusive=True)
    world.write("a", b"2", shared=True)
    world.commit()
    assert world.results == [b"1"]
    world.commit()
    assert world.results == [b"1", b"12"]


def test_operation_without_records_ends_in_order(world: World) -> None:
    shard = world.shards[0]
    shard.submit("a", lambda: Outcome("at once"), world.results.append, world.results.append)
    world.write("a", b"1")
    shard.submit("a", lambda: Outcome("later"), world.results.append, world.results.append)
    assert world.results == ["at once"]
    world.commit()
    assert world.results == ["at once", b"1", "later"]


def test_refused_operation_does_not_affect_others(world: World) -> None:
    def refuse() -> Outcome[None]:
        raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)

    world.shards[0].submit("a", refuse, world.results.append, world.fail)
    world.write("a", b"1")
    world.commit()
    assert world.results == [ErrorCode.UNKNOWN_MEMBER_ID, b"1"]


def test_too_large_operation_is_refused(world: World) -> None:
    world.write("a", bytes(16 << 20))
    assert world.results == [(KafkaError, ErrorCode.MESSAGE_TOO_LARGE)]


@pytest.mark.parametrize("survives", [True, False])
def test_loss_of_leadership_distinguishes_unknown_from_not_written(world: World, survives: bool) -> None:
    world.write("a", b"1")
    world.clock.turn()
    world.write("a", b"2")  # waits for its key
    world.write("b", b"1")  # waits for the append
    world.fail_over(1, survives)
    assert sorted(str(one) for one in world.results) == sorted(
        str(one) for one in [(LostError, ErrorCode.NOT_COORDINATOR), *[(KafkaError, ErrorCode.NOT_COORDINATOR)] * 2]
    )
    assert world.machine.values == ({b"a": b"1"} if survives else {})
    world.write("a", b"3")
    world.commit()
    assert world.results[-1] == (b"13" if survives else b"3")


def test_only_a_leader_with_a_valid_lease_runs_operations(world: World) -> None:
    other = world.shards[1]
    other.submit("a", lambda: Outcome(1), world.results.append, world.fail)
    world.lease = False
    world.shards[0].submit("a", lambda: Outcome(1), world.results.append, world.fail)
    assert world.results == [ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS]
    assert [shard.machine.leading for shard in world.shards] == [True, False, False]  # type: ignore[attr-defined]


def test_refused_append_is_retriable(world: World) -> None:
    world.refuse = ErrorCode.KAFKA_STORAGE_ERROR
    world.write("a", b"1")
    world.clock.turn()
    assert world.results == [(KafkaError, ErrorCode.COORDINATOR_NOT_AVAILABLE)]
    world.refuse = None
    world.write("a", b"2")
    world.commit()
    assert world.results[-1] == b"2"


def test_done_may_submit_another_operation(world: World) -> None:
    shard = world.shards[0]
    shard.submit("a", lambda: Outcome(1, [Write(b"a", b"1")]), lambda _: world.write("a", b"2"), world.results.append)
    world.commit()
    world.commit()
    assert world.results == [b"12"]


def broken(*_: object) -> None:
    raise ValueError("a bug")


@pytest.mark.usefixtures("contained")
@pytest.mark.parametrize("shared", [True, False])
def test_unexpected_error_fails_only_its_operation(world: World, shared: bool, caplog: pytest.LogCaptureFixture) -> None:
    world.shards[0].submit("a", broken, world.results.append, world.fail, shared)  # type: ignore[arg-type]
    assert world.results == [ErrorCode.UNKNOWN_SERVER_ERROR] and "a bug" in caplog.text
    world.write("a", b"1")
    world.commit()
    assert world.results[1:] == [b"1"]


@pytest.mark.usefixtures("contained")
def test_error_in_done_fails_the_operation_and_frees_the_key(world: World) -> None:
    shard = world.shards[0]
    shard.submit("a", lambda: Outcome(1), broken, world.fail)
    shard.submit("a", lambda: Outcome(1, [Write(b"a", b"1")]), broken, world.fail)
    shard.submit("b", lambda: Outcome(1, [Write(b"b", b"1")]), world.results.append, world.results.append)
    shard.submit("a", lambda: Outcome(2), world.results.append, world.results.append)
    world.commit()
    assert world.results == [ErrorCode.UNKNOWN_SERVER_ERROR, ErrorCode.UNKNOWN_SERVER_ERROR, 2, 1]


@pytest.mark.usefixtures("contained")
def test_error_in_failed_does_not_affect_others(world: World) -> None:
    shard = world.shards[0]
    shard.submit("a", broken, world.results.append, broken)  # type: ignore[arg-type]
    shard.submit("a", lambda: Outcome(1, [Write(b"a", b"1")]), world.results.append, broken)
    world.write("a", b"2")
    world.clock.turn()
    world.fail_over(1)
    assert world.results == [(KafkaError, ErrorCode.NOT_COORDINATOR)]


@pytest.mark.usefixtures("contained")
def test_unencodable_record_does_not_block_the_partition(world: World) -> None:
    shard = world.shards[0]
    shard.submit("a", lambda: Outcome(1, [Write(b"a", b"1")], (5, 1 << 15)), world.results.append, world.fail)
    world.clock.turn()
    assert world.results == [ErrorCode.COORDINATOR_NOT_AVAILABLE]
    world.write("a", b"2")
    world.commit()
    assert world.results[-1] == b"2"


def test_fenced_transaction_does_not_fail_the_shared_append(world: World) -> None:
    """Three commits wait for an append; one of their transactions ends before they are written."""
    world.write("first", b"1")
    world.clock.turn()
    shard = world.shards[0]
    for key, producer in (("a", (-1, -1)), ("b", (5, 0)), ("c", (6, 0))):
        shard.submit(key, lambda key=key, producer=producer: Outcome(key, [Write(key.encode(), b"1")], producer), world.results.append, world.fail)  # type: ignore[misc]
    world.fenced.add(5)
    world.commit()
    world.commit()
    assert world.results == [b"1", ErrorCode.INVALID_PRODUCER_EPOCH, "a", "c"]


def test_append_without_enough_replicas_fails_after_a_timeout(world: World) -> None:
    """min.insync.replicas exceeds the majority, and the last replica stays away."""
    world.wants_replicas = True
    world.write("a", b"1")
    world.write("a", b"2")
    world.commit()
    world.clock.advance(5_000)
    assert world.results == [(LostError, ErrorCode.COORDINATOR_NOT_AVAILABLE)]
    world.wants_replicas = False
    world.commit()
    assert world.results[1:] == [b"12"], "the first append was committed"


def one_turn(world: World) -> int:
    """Run one turn of the event loop. Returns how many operations have ended in it."""
    before = len(world.results)
    due, world.clock._soon = world.clock._soon, []
    for callback in due:
        callback()
    return len(world.results) - before


def test_many_waiting_operations_are_spread_over_several_turns(world: World) -> None:
    """Clients can send thousands of requests for one group while its record is being written."""
    world.write("a", b"x")
    world.clock.turn()
    for number in range(1_000):
        world.shards[0].submit("a", lambda number=number: Outcome(number), world.results.append, world.fail)  # type: ignore[misc]
    Replicas.commit(world)
    assert len(world.results) == 1 + RUN_PER_TURN
    world.shards[0].submit("a", lambda: Outcome("last"), world.results.append, world.fail)
    turns = 0
    while not world.clock.idle:
        assert one_turn(world) <= RUN_PER_TURN
        turns += 1
    assert turns >= 1_000 // RUN_PER_TURN - 1
    assert world.results == [b"x", *range(1_000), "last"]
    assert not world.shards[0]._locks


def test_operations_that_wait_for_their_turn_end_with_the_leadership(world: World) -> None:
    world.write("a", b"x")
    world.clock.turn()
    for _ in range(3 * RUN_PER_TURN):
        world.shards[0].submit("a", lambda: Outcome("done"), world.results.append, world.fail)
    Replicas.commit(world)
    world.shards[0].on_leadership(False)
    world.shards[0].on_leadership(True)
    world.clock.turn()
    assert [world.results.count(one) for one in ("done", ErrorCode.NOT_COORDINATOR)] == [RUN_PER_TURN, 2 * RUN_PER_TURN]
    world.write("a", b"y")
    world.commit()
    assert world.results[-1] == b"xy"


def test_shared_operations_that_end_together_run_few_waiting_ones(world: World) -> None:
    for number in range(1_000):
        world.write("a", b"%d" % (number % 10), shared=True)
    world.clock.turn()
    for _ in range(1_000):
        world.shards[0].submit("a", lambda: Outcome("done"), world.results.append, world.fail)
    ended = 0
    while world.pending:
        Replicas.commit(world)
        assert len(world.results) - ended <= APPENDED_TOGETHER_MAX + RUN_PER_TURN
        while not world.clock.idle:
            assert one_turn(world) <= RUN_PER_TURN
        ended = len(world.results)
    assert ended == 2_000


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("deposed", [False, True])
def test_waiting_operations_are_limited_in_bytes_and_leave_room_for_other_keys(world: World, shared: bool, deposed: bool) -> None:
    budget = MemoryBudget(8 << 20)
    world.shards[world.leader].backlog.count_against(budget, "")
    for _ in range(1_000):
        world.write("flooded", b"", shared)
        world.clock.turn()
    assert set(world.results) == {(KafkaError, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)}
    assert 0 < budget.used_bytes < 1 << 20
    world.write("other", b"1")
    if deposed:
        world.fail_over(1)
    while world.pending:
        world.commit()
    assert (b"1" in world.results) != deposed
    assert len(world.results) == 1_001 and budget.used_bytes == 0
