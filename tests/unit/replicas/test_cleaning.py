"""Compaction of a replica's log on the (simulated) disk: scheduling, passes, restarts."""

from __future__ import annotations

from functools import partial
from random import Random

import pytest
from crc32c import crc32c

from broker.partition.api import ReadResult
from broker.partition.cleaning.helper import Helper
from broker.partition.cleaning.scope import scope_of
from broker.partition.cleaning.table import KEY_BYTES
from broker.partition.config import TopicConfig
from broker.partition.state import ExpireProducers, encode_command
from broker.replicas.cleaning import PARTITIONS_PER_TURN, PATIENCE_MS, RETRY_MS, Cleaning
from chronik._kafka.records.batch import TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.control import Marker
from chronik._kafka.records.reader import Record, read_batches
from raft.api import Proposal
from tests.unit.partition.fakes import TOPIC_ID
from tests.unit.replicas.compacted import GROUP, Inside, Node, filled
from tests.unit.wal.helpers import settle
from wal.entry import EntryKind, group_id
from wal.settings import BLOCK_BYTES

DAY_MS = 86_400_000


@pytest.fixture(params=["thread", "process"])
def anywhere(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """The work is done on a disk thread, or by a helper process."""
    if request.param == "process":
        monkeypatch.setattr("broker.partition.cleaning.cleaner.HELPER_BYTES", 0)
        monkeypatch.setattr(Node, "start_helper", Inside)


everywhere = pytest.mark.usefixtures("anywhere")


@everywhere
def test_only_the_newest_records_of_sealed_segments_stay() -> None:
    node = filled()
    size = node.group.log.size_bytes
    assert node.clean() == 1
    assert [offset for offset, _, _ in node.contents()] == [55, 56, 57, 58, 59, 60, 61]
    assert node.group.log.size_bytes < size
    assert node.clean() == 0, "nothing is new"


@everywhere
def test_a_restart_changes_nothing() -> None:
    node = filled()
    node.clean()
    expected, state = node.contents(), node.partition.producers.applied
    node.store.close()
    again = Node(node.fs)
    assert again.contents() == expected and again.partition.producers.applied == state
    assert again.clean() == 0, "the checkpoint says what was compacted"


@everywhere
def test_power_cut_after_a_pass() -> None:
    node = filled()
    expected = {key: value for _, key, value in node.contents()}
    node.clean()
    node.fs.crash(Random(3), "none")
    again = Node(node.fs)
    assert {key: value for _, key, value in again.contents()} == expected


@everywhere
def test_a_small_table_needs_several_passes() -> None:
    node = filled()
    node.settings["log.cleaner.dedupe.buffer.size"] = 3 * KEY_BYTES
    assert node.clean() > 1
    assert [offset for offset, _, _ in node.contents()] == [55, 56, 57, 58, 59, 60, 61]


@everywhere
@pytest.mark.parametrize(
    ("voters", "removable", "kept"),
    [((1,), 0, False), ((1, 2, 3), 62, True), ((1, 2, 3), 63, False)],
    ids=["one replica", "another replica may have older values", "no replica has older values"],
)
def test_tombstones_go_when_nobody_can_miss_them(voters: tuple[int, ...], removable: int, kept: bool) -> None:
    node = filled(voters=voters, delete_retention_ms=DAY_MS, min_cleanable_ratio=0.0)
    node.removable[GROUP] = removable
    node.produce((b"b", None))
    node.roll()
    node.clean()
    assert (62, b"b", None) in node.contents() and b"b" not in {key for _, key, value in node.contents() if value is not None}
    for _ in range(2):
        node.wall_ms += DAY_MS
        node.produce((b"other", b"v"))
        node.roll()
        node.clean()
    assert ((62, b"b", None) in node.contents()) == kept


@pytest.mark.parametrize("holders", [(1,), (1, 2)], ids=["one replica", "a removed replica may return"])
def test_tombstone_in_a_log_that_is_compacted_often(holders: tuple[int, ...]) -> None:
    node = filled(delete_retention_ms=DAY_MS, min_cleanable_ratio=0.0)
    node.holders = frozenset(holders)
    node.produce((b"b", None))
    kept = []
    for _ in range(9):
        node.produce((b"other", b"v"))
        node.roll()
        node.clean()
        kept.append((62, b"b", None) in node.contents())
        node.wall_ms += DAY_MS // 4
    assert all(kept[:4]) and kept[-1] == (len(holders) > 1)
    assert len(node.group.log.sealed.segments()) <= 3


@everywhere
@pytest.mark.parametrize("source", [2, 1], ids=["other entries", "the state in place of the last entries"])
def test_a_misplaced_block_is_damage_and_is_not_compacted_away(source: int, caplog: pytest.LogCaptureFixture) -> None:
    """Its frames have valid checksums."""
    node = Node()
    node.produce((b"a", b"v"))
    node.roll()
    for key in (b"a", b"only"):
        node.produce((key, b"v"))
        node.store.queue_write_behind(node.group.log)
        settle(node.store)
    node.roll()
    path = "/d/wal/topic/wal_0_00000002.log"
    assert node.fs.size(path) == 4 * BLOCK_BYTES
    node.fs.lose_block(path, 3 * BLOCK_BYTES, source * BLOCK_BYTES)
    node.produce((b"a", b"new"))
    node.roll()
    assert node.clean() == 0, node.contents()
    assert f"{path}: position" in caplog.text


def test_settings_decide_when_a_log_is_compacted() -> None:
    node = filled(min_compaction_lag_ms=DAY_MS)
    assert node.clean() == 0
    node.wall_ms += DAY_MS
    assert node.clean() == 1
    node.produce((b"a", b"more"))
    node.roll()
    node.wall_ms += DAY_MS
    node.partition.configure(TopicConfig(compacted=True, min_cleanable_ratio=0.99))
    assert node.clean() == 0
    node.partition.configure(TopicConfig(compacted=True, min_cleanable_ratio=0.99, max_compaction_lag_ms=1000))
    assert node.clean() == 1
    for config in (TopicConfig(), TopicConfig(compacted=True)):
        other = filled()
        other.partition.configure(config)
        assert other.clean() == config.compacted


@pytest.mark.parametrize("rate", [1e-300, 1e-3])
def test_a_tiny_io_limit_neither_stops_the_node_nor_a_pass(rate: float) -> None:
    node = Node()
    node.produce((b"a", b"1"), (b"a", b"2"))
    node.roll()
    node.settings["log.cleaner.io.max.bytes.per.second"] = rate
    node.cleaning.run(node.timers.now, {GROUP: node.partition})
    node.timers.advance(100 * 60_000)
    assert node.cleaning.passes == 1


def test_a_replica_that_still_applies_its_segments_waits() -> None:
    node = filled()
    applied, node.group.applied_index = node.group.applied_index, 3
    assert node.clean() == 0
    node.group.applied_index = applied
    assert node.clean() == 1


def test_many_logs_are_looked_at_in_several_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    node = filled()
    looked: list[int] = []
    monkeypatch.setattr("broker.replicas.cleaning.scope_of", lambda *what: looked.append(1) or scope_of(*what))  # type: ignore[func-returns-value]
    partitions = {group_id(TOPIC_ID, number): node.partition for number in range(2 * PARTITIONS_PER_TURN + 1)}
    for turn in range(1, 4):
        assert node.cleaning.passes == 0
        node.cleaning.run(node.timers.now, partitions)
        assert len(looked) <= turn * PARTITIONS_PER_TURN + 1
    assert node.cleaning.passes == 1


@everywhere
def test_full_disk_interrupts_a_pass(caplog: pytest.LogCaptureFixture) -> None:
    node = filled()
    expected = node.contents()
    node.fs.faults.free_bytes = 0
    node.cleaning.run(node.timers.now, {GROUP: node.partition})
    node.timers.advance(1000)
    assert "topic-0: the compaction of the log was interrupted and will be repeated: " in caplog.text
    assert node.contents() == expected
    assert node.cleaning.troubles.counts() == {"compaction_failing": 1}
    node.fs.faults.free_bytes = None
    assert node.clean() == 1


@everywhere
def test_marker_stays_while_a_segment_begins_inside_its_transaction() -> None:
    options = {"min_cleanable_ratio": 0.0, "delete_retention_ms": 0}
    node = filled(**options, segment_bytes=1)  # so that segments are not merged
    partition = node.partition
    made = build_batch([Record(0, node.wall_ms, b"a", b"aborted")], producer=(7, 0, 0), attributes=TRANSACTIONAL_BIT)
    partition.append_transactional(memoryview(made), -1, "tx", True, lambda result: None)
    node.add_pending()
    node.roll()
    node.clean()
    assert any(value == b"aborted" for _, _, value in node.contents()), "the transaction is open"
    partition.append_marker(Marker(7, 0, 1, False), lambda result: None)
    node.add_pending()
    command = encode_command(ExpireProducers((7,)))
    node.add(Proposal(EntryKind.COMMAND, (command,), len(command), crc32c(command), 0))

    def passes() -> None:
        for _ in range(3):
            node.produce((b"x", b"v"))
            node.roll()
            node.clean()
            markers = node.last_markers[GROUP]
            if asked := markers.question():
                markers.note_answer(asked, markers.confirm(asked))

    passes()
    assert not any(value == b"aborted" for _, _, value in node.contents())
    assert node.markers() == {63}
    partition.configure(TopicConfig(compacted=True, **options))  # type: ignore[arg-type]
    passes()
    assert node.markers() == set() and len(partition.producers.transactions.aborted) == 0


def test_a_pass_that_loses_its_first_segment_is_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("wal.segments.rewriting.STEP_BYTES", 1)
    node = filled(min_cleanable_ratio=0.0, delete_retention_ms=0)
    node.produce((b"a", b"deleted"))
    node.produce((b"a", None))
    node.roll()
    node.cleaning.run(node.timers.now, {GROUP: node.partition})
    while not any(name.endswith("_00000006.log") for name in node.fs.list("/d/wal/topic")):
        node.timers.advance(10)
    node.partition.advance_log_start(20, lambda error, offset: None)
    node.add_pending()
    node.timers.advance(RETRY_MS)
    assert node.cleaning.passes == 0
    for _ in range(3):
        node.produce((b"other", b"v"))
        node.roll()
        node.wall_ms += 1
        node.clean()
    found = [result for offset in range(60, 64) if (result := node.read(offset)).size]
    values = [record.value for result in found for record in read_batches(b"".join(result.chunks)) if record.key == b"a"]
    assert values == [], "the tombstone must not go before the value that it deletes"


def test_segments_without_records_are_no_reason_to_compact() -> None:
    node = Node()
    node.produce((b"a", b"v"))
    for term in range(2, 6):
        node.lead(term)  # appends a no-op
        node.wall_ms += 8 * DAY_MS
        assert node.partition.maybe_start_segment(node.partition.segments()[-1])
        settle(node.store)
        assert node.clean() == (term == 2)


def test_a_replica_that_was_created_again_is_compacted_from_its_start() -> None:
    first, again = Node(), Node()
    for node in (first, again):
        node.produce(*((key, b"v") for key in (b"x", b"x", b"a", b"b", b"c")))
        node.roll()
    first.settings["log.cleaner.dedupe.buffer.size"] = 3 * KEY_BYTES
    first.cleaning.run(first.timers.now, {GROUP: first.partition})  # ends at offset 4
    first.settings.clear()
    first.partition, first.store = again.partition, again.store
    assert first.clean() == 1
    assert [offset for offset, _, _ in again.contents()] == [1, 2, 3, 4]


def transact(node: Node, sequence: int, key: bytes, commit: bool = True) -> None:
    """Producer 7 writes one record and a marker."""
    made = build_batch([Record(0, node.wall_ms, key, b"v")], producer=(7, 0, sequence), attributes=TRANSACTIONAL_BIT)
    node.partition.append_transactional(memoryview(made), -1, "tx", True, lambda result: None)
    node.add_pending()
    node.partition.append_marker(Marker(7, 0, 1, commit), lambda result: None)
    node.add_pending()


def test_an_aborted_transaction_does_not_return_without_its_marker_after_a_restart() -> None:
    """A read_committed consumer would skip the committed records of the producer, in search of that marker."""
    node = Node(min_cleanable_ratio=0.0, delete_retention_ms=0, min_compaction_lag_ms=10 * DAY_MS)
    transact(node, 0, b"aborted", commit=False)
    for sequence in range(1, 19):
        transact(node, sequence, b"%d" % sequence)
        if sequence % 6 == 0:
            node.roll()
            node.wall_ms += DAY_MS
    node.wall_ms += 7 * DAY_MS
    for _ in range(3):  # nothing is written meanwhile
        assert node.clean() == 1
        node.wall_ms += DAY_MS
    assert 1 not in node.markers()
    node.store.close()
    answers: list[ReadResult] = []
    Node(node.fs).partition.read(0, 1 << 20, -1, True, True, answers.append)
    assert answers[0].size and not answers[0].aborted_transactions


@everywhere
def test_without_agreement_the_last_marker_of_a_producer_that_has_left_stays() -> None:
    node = Node(voters=(1, 2, 3), min_cleanable_ratio=0.0)
    for sequence in range(8):
        transact(node, sequence, b"a")
    command = encode_command(ExpireProducers((7,)))
    node.add(Proposal(EntryKind.COMMAND, (command,), len(command), crc32c(command), 0))
    for _ in range(3):
        node.produce((b"a", b"v"))
        node.roll()
        node.clean()
        node.removable[GROUP] = node.group.log.rewritten_offset
        node.wall_ms += DAY_MS
    assert node.markers() == {15}


@pytest.mark.parametrize("ahead_ms", [0, 100 * DAY_MS], ids=["newest record of now", "newest record in the future"])
def test_max_compaction_lag_counts_from_the_oldest_record(ahead_ms: int) -> None:
    node = Node(min_cleanable_ratio=1.0, max_compaction_lag_ms=DAY_MS)
    node.roll()
    node.produce((b"a", b"secret"), (b"a", None))
    node.wall_ms += DAY_MS + 1 + ahead_ms
    node.produce((b"b", b"v"))
    node.wall_ms -= ahead_ms
    assert node.partition.maybe_start_segment(node.partition.segments()[-1])
    settle(node.store)
    node.clean()
    assert [value for _, _, value in node.contents()] == [None, b"v"]


def test_max_compaction_lag_holds_for_a_first_segment_that_waited_in_the_journal() -> None:
    node = Node(min_cleanable_ratio=1.0, max_compaction_lag_ms=DAY_MS)
    node.produce((b"a", b"secret"), (b"a", None))
    node.wall_ms += DAY_MS + 1
    node.produce((b"b", b"v"))
    assert node.partition.maybe_start_segment(node.partition.segments()[-1])
    settle(node.store)
    assert node.clean() == 1


def test_compaction_that_falls_behind_no_longer_slows_down(monkeypatch: pytest.MonkeyPatch) -> None:
    allowed: list[float] = []
    monkeypatch.setattr("broker.partition.cleaning.cleaner.HELPER_BYTES", 0)
    monkeypatch.setattr(Node, "start_helper", Inside)
    monkeypatch.setattr("tests.unit.replicas.compacted.Helper", partial(Helper, allow_rests=allowed.append))
    node = filled(min_cleanable_ratio=0.0)
    for new_records in (True, True, True, True, False, True):
        if new_records:
            node.produce((b"a", b"again"))
            node.roll()
        node.cleaning.run(node.timers.now, {GROUP: node.partition})
        node.timers.advance(PATIENCE_MS // 2)
        settle(node.store)
    assert [seconds * 1000 / PATIENCE_MS for seconds in allowed] == [1, 0.5, 0, 0, 1]


@pytest.mark.parametrize("order", [1, -1])
def test_the_dirtiest_log_is_first(order: int, monkeypatch: pytest.MonkeyPatch) -> None:
    dirty, cleaner = filled(), filled()
    cleaner.clean()
    for _ in range(40):
        cleaner.produce((b"a", b"v"))
    cleaner.roll()
    cleaner.produce((b"a", b"v"))
    started: list[object] = []
    monkeypatch.setattr(Cleaning, "_start", lambda _, partition, *more: started.append(partition))
    dirty.cleaning.run(0, {b"1": cleaner.partition})
    dirty.cleaning.run(DAY_MS, dict([(b"1", cleaner.partition), (b"2", dirty.partition)][::order]))
    assert started == [cleaner.partition, dirty.partition]
