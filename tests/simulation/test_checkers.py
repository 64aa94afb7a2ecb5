"""Each check accepts a correct history and reports a wrong one: all checks of the workload `coordinators`, and durability.

The name of a test is the mistake that the check must report.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from broker.coordinator.transactions.state import Transaction, TransactionState
from broker.partition.api import ReadResult
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.batch import TRANSACTIONAL_BIT, prepared_batches, stamp
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.control import Marker, marker_batch
from chronik._kafka.records.reader import Record
from raft.core.membership import simple
from tests.simulation.checkers import (
    ExactlyOnce,
    Fate,
    Fencing,
    GroupOffsets,
    History,
    MoneyKept,
    NoOldGeneration,
    OneOwner,
    Place,
    ReadCommitted,
    Seen,
    StableOffsets,
    WholeTransactions,
    pack,
    unpack,
)
from tests.simulation.coordinating import shown
from tests.simulation.coordinator_invariants import CoordinatorStatesEqual, GroupOffsetsMonotonic, StableOffsetMonotonic, TransactionSteps
from tests.simulation.invariants import Broken
from tests.simulation.whole.cluster import NodeInvariants
from wal.api import HardState
from wal.entry import GroupId

HERE: Place = ("accounts", 0)
THERE: Place = ("accounts", 1)
GROUP: Any = SimpleNamespace(group_id=GroupId(b"g" * 20), name="accounts-0")
KEY = (1, 1, GROUP.group_id)


def assert_reported(check: str, run: Callable[[], object]) -> None:
    """Assert that `run` fails with a report of this check."""
    with pytest.raises(Broken, match=f"^{check}: "):
        run()


def transaction(fate: Fate) -> dict[str, History]:
    """The transaction t with two records."""
    return {"t": History("t", fate, {0: b"1", 1: b"1"})}


def seen(*parts: int) -> list[Seen]:
    """These records of the transaction t, as a consumer received them."""
    return [Seen(HERE, 10 + at, "t", part, b"1") for at, part in enumerate(parts)]


def test_torn_transaction() -> None:
    check = WholeTransactions().check
    check(transaction(Fate.COMMITTED), seen(0, 1))
    assert_reported("WholeTransactions", lambda: check(transaction(Fate.COMMITTED), seen(0)))
    assert_reported("WholeTransactions", lambda: check(transaction(Fate.UNKNOWN), seen(1)))


def test_lost_or_doubled_transaction() -> None:
    check = WholeTransactions().check
    check(transaction(Fate.UNKNOWN), [])
    assert_reported("WholeTransactions", lambda: check(transaction(Fate.COMMITTED), []))
    assert_reported("WholeTransactions", lambda: check(transaction(Fate.COMMITTED), seen(0, 1, 1)))


def test_visible_record_of_an_aborted_transaction() -> None:
    check = WholeTransactions().check
    check(transaction(Fate.ABORTED), [])
    assert_reported("WholeTransactions", lambda: check(transaction(Fate.ABORTED), seen(0, 1)))
    assert_reported("WholeTransactions", lambda: check(transaction(Fate.OPEN), seen(0, 1)))
    assert_reported("WholeTransactions", lambda: check({}, seen(0)))


def test_record_read_before_the_commit_or_after_the_abort() -> None:
    checker = ReadCommitted()
    known = checker.begin("t")
    known.parts[0] = b"5"
    record = unpack(HERE, 3, pack("t", 0, b"5"))
    assert_reported("ReadCommitted", lambda: checker.see(record))
    known.fate = Fate.UNKNOWN
    checker.see(record)
    known.fate = Fate.ABORTED
    assert_reported("ReadCommitted", lambda: checker.see(record))
    known.fate = Fate.COMMITTED
    assert_reported("ReadCommitted", lambda: checker.see(record._replace(payload=b"6")))
    assert_reported("ReadCommitted", lambda: checker.see(record._replace(name="nobody's")))


def test_accounts_that_gain_money() -> None:
    MoneyKept().check([5, 0, -5])
    assert_reported("MoneyKept", lambda: MoneyKept().check([5, 0]))


def test_stable_offset_that_goes_back_or_exceeds_the_high_watermark() -> None:
    checker = StableOffsets()
    checker.fetched(HERE, floor=0, stable=5, high_watermark=7)
    checker.fetched(THERE, floor=0, stable=0, high_watermark=0)
    assert_reported("StableOffsets", lambda: checker.fetched(HERE, floor=5, stable=4, high_watermark=7))
    assert_reported("StableOffsets", lambda: checker.fetched(HERE, floor=5, stable=8, high_watermark=7))
    checker.see(HERE, 1, b"a")
    checker.see(HERE, 1, b"a")
    assert_reported("StableOffsets", lambda: checker.see(HERE, 1, None))


def test_input_without_exactly_one_output() -> None:
    inputs = [b"a", b"b", b"c"]
    check = ExactlyOnce().check
    check(HERE, inputs, committed=2, outputs={0: 1, 1: 1})
    assert_reported("ExactlyOnce", lambda: check(HERE, inputs, 2, {0: 1}))
    assert_reported("ExactlyOnce", lambda: check(HERE, inputs, 2, {0: 1, 1: 2}))
    assert_reported("ExactlyOnce", lambda: check(HERE, inputs, 2, {0: 1, 1: 1, 2: 1}))
    assert_reported("ExactlyOnce", lambda: check(HERE, [], 1, {0: 1}))


def test_partition_with_two_owners() -> None:
    checker = OneOwner()
    checker.owns("g", 1, "a", [HERE])
    checker.owns("g", 1, "a", [HERE])
    checker.owns("g", 2, "b", [HERE])
    checker.owns("g", 1, "b", [THERE])
    assert_reported("OneOwner", lambda: checker.owns("g", 2, "a", [HERE]))


def test_commit_of_an_old_generation() -> None:
    checker = NoOldGeneration()
    checker.assigned("g", 3)
    checker.accepted("g", 3, checker.newest["g"])
    assert_reported("NoOldGeneration", lambda: checker.accepted("g", 2, checker.newest["g"]))


def test_group_offset_that_goes_back() -> None:
    checker = GroupOffsets()
    before = checker.floor("g", HERE)
    checker.acknowledge("g", HERE, 5)
    checker.fetched("g", HERE, 4, before)  # requested before that response
    assert_reported("GroupOffsets", lambda: checker.fetched("g", HERE, 4, checker.floor("g", HERE)))
    checker.fetched("g", HERE, 9, checker.floor("g", HERE))
    assert_reported("GroupOffsets", lambda: checker.fetched("g", HERE, 5, checker.floor("g", HERE)))


def test_accepted_request_of_an_older_producer() -> None:
    checker = Fencing()
    checker.given("t", (7, 1))
    assert not checker.is_over("t", (7, 1))
    checker.given("t", (7, 2))
    checker.given("t", (7, 1))  # a late response
    assert checker.is_over("t", (7, 1))
    assert not checker.is_over("t", (8, 0))
    assert_reported("Fencing", lambda: checker.accepted("t", (7, 1), "EndTxn"))


CLUSTER: Any = SimpleNamespace(topics={})


def test_coordinator_states_differ() -> None:
    invariant = CoordinatorStatesEqual(CLUSTER)
    invariant.see(GROUP, 4, b"state")
    invariant.see(GROUP, 4, b"state")
    invariant.see(GROUP, 5, b"other")
    assert_reported("CoordinatorStatesEqual", lambda: invariant.see(GROUP, 5, b"another"))


def test_last_stable_offset_of_a_replica_that_goes_back() -> None:
    invariant = StableOffsetMonotonic(CLUSTER)
    invariant.see(GROUP, KEY, 3, 5)
    assert_reported("StableOffsetMonotonic", lambda: invariant.see(GROUP, KEY, 6, 5))
    assert_reported("StableOffsetMonotonic", lambda: invariant.see(GROUP, KEY, 2, 5))
    invariant.see(GROUP, (1, 2, GROUP.group_id), 2, 5)  # the next process may know less


def test_decided_transaction_that_changes() -> None:
    invariant = TransactionSteps(CLUSTER)
    decided = Transaction("t", 7, 3, TransactionState.PREPARE_COMMIT, 1000, frozenset([HERE]), client_version=2)
    invariant.see(GROUP, KEY, [decided._replace(state=TransactionState.ONGOING, epoch=2)])
    invariant.see(GROUP, KEY, [decided])
    assert_reported("TransactionSteps", lambda: invariant.see(GROUP, KEY, [decided._replace(epoch=2)]))
    assert_reported("TransactionSteps", lambda: invariant.see(GROUP, KEY, [decided._replace(state=TransactionState.PREPARE_ABORT)]))
    assert_reported("TransactionSteps", lambda: invariant.see(GROUP, (2, 1, GROUP.group_id), [decided._replace(partitions=frozenset([HERE, THERE]))]))


def test_group_state_that_goes_back() -> None:
    invariant = GroupOffsetsMonotonic(CLUSTER)
    invariant.see(GROUP, KEY, {"g": 2, ("g", *HERE): 7})
    invariant.see(GROUP, KEY, {"g": 2, ("g", *HERE): 8})
    assert_reported("GroupOffsetsMonotonic", lambda: invariant.see(GROUP, KEY, {"g": 2, ("g", *HERE): 7}))
    assert_reported("GroupOffsetsMonotonic", lambda: invariant.see(GROUP, KEY, {("g", *HERE): 9}))


def test_records_shown_to_a_read_committed_consumer() -> None:
    """An aborted and a committed transaction of two producers, interleaved; markers are never shown."""
    data = bytearray()

    def add(batch: bytearray, offset: int) -> None:
        view = memoryview(batch)
        stamp(view, list(prepared_batches(view)), offset, 1)
        data.extend(batch)

    for offset, producer in enumerate((1, 2)):
        add(build_batch([Record(0, 0, None, b"%d" % producer)], producer=(producer, 0, 0), attributes=TRANSACTIONAL_BIT), offset)
    add(marker_batch(Marker(1, 0, 1, False), 0), 2)
    add(build_batch([Record(0, 0, None, b"3")], producer=(1, 0, 1), attributes=TRANSACTIONAL_BIT), 3)
    add(marker_batch(Marker(2, 0, 1, True), 0), 4)
    add(marker_batch(Marker(1, 0, 1, True), 0), 5)
    result = ReadResult(ErrorCode.NONE, [bytes(data)], len(data), 6, 6, 0, [(1, 0)])
    assert shown(result) == [(0, None), (1, b"2"), (2, None), (3, b"3"), (4, None), (5, None)]


def node_with(node: int, group: Any, deleting: set[bytes]) -> Any:
    partitions = {GROUP.group_id: SimpleNamespace(high_watermark=5)}
    image = SimpleNamespace(deleting=deleting)
    return SimpleNamespace(id=node, incarnation=1, up=True, groups={GROUP.group_id: group}, partitions=partitions, image=image)


def invariants_of(nodes: dict[int, Any]) -> NodeInvariants:
    return NodeInvariants(SimpleNamespace(topics={}, workload=SimpleNamespace(invariants=[]), nodes=nodes, touched={*nodes}, counts=Counter()))


def replica_at(replica: int, flushed: int) -> Any:
    """A follower with entries of term 2, fsynced up to `flushed`."""
    core = SimpleNamespace(replica=replica, term=2, role=0, commit_index=0, membership=simple((1, 2, 3)))
    log = SimpleNamespace(flushed_index=flushed, reset_pending=False, quarantined="", durable=SimpleNamespace(hard_state=HardState(2, 0)))
    log.term_runs = lambda: [(2, 1, 0)]
    log.term = lambda index: 2
    return SimpleNamespace(group_id=GROUP.group_id, name=GROUP.name, core=core, log=log, applied_index=0, serving=False, throttled=False)


@pytest.mark.parametrize(
    ("flushed", "deleting", "holds"),
    [
        pytest.param(39, {GROUP.group_id[:16]}, True, id="topic deleted after the fsync"),
        pytest.param(38, {GROUP.group_id[:16]}, False, id="topic deleted before the fsync"),
        pytest.param(39, set(), False, id="replica moved away"),
    ],
)
def test_entry_committed_after_a_replica_was_deleted(flushed: int, deleting: set[bytes], holds: bool) -> None:
    """The leader, node 3, commits entry 39 with what node 1 had fsynced. Node 2 is behind."""
    nodes = {node: node_with(node, replica_at(node, index), deleting) for node, index in ((1, flushed), (2, 38), (3, 39))}
    invariants = invariants_of(nodes)
    invariants.all = []
    invariants.after_event()
    nodes[1].groups.pop(GROUP.group_id).log.reset_pending = True  # the state after a log was deleted
    invariants.cluster.touched.add(1)
    invariants.after_event()

    def commit() -> None:
        invariants.durability.newly_committed(nodes[3].groups[GROUP.group_id], SimpleNamespace(term=2, index=39))  # type: ignore[arg-type]

    if holds:
        commit()
    else:
        assert_reported("CommittedIsFlushedOnQuorum", commit)


def test_replica_that_comes_back_to_its_node_begins_empty() -> None:
    node = node_with(1, replica_at(1, 39), set())
    invariants = invariants_of({1: node})
    invariants.all = [invariants.watermarks]

    def look() -> None:
        invariants.cluster.touched.add(1)
        invariants.after_event()

    look()
    node.groups = {}
    look()
    node.groups = {GROUP.group_id: replica_at(1, 0)}
    node.partitions[GROUP.group_id].high_watermark = 0
    look()
    node.partitions[GROUP.group_id].high_watermark = 3
    node.groups[GROUP.group_id].core.commit_index = 3
    look()
    node.partitions[GROUP.group_id].high_watermark = 2
    node.groups[GROUP.group_id].core.commit_index = 4
    assert_reported("HighWatermarkMonotonic", look)
