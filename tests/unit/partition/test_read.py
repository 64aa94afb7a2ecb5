"""Reads, offset lookups, watermarks, waiting fetches, stored state."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from broker.partition.api import ReadResult
from broker.partition.state import LogStart, decode_state, encode_command
from chronik._base.errors import DamageError, InvariantError
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.reader import read_batches
from raft.api import Proposal
from tests.unit.partition.fakes import FakeLog, FakeReadJob, Replica, batch, idempotent
from wal.api import AppliedState
from wal.entry import Entry, EntryKind

T = 1_700_000_000_000


@pytest.fixture(params=["memory", "disk"])
def leader(request: pytest.FixtureRequest) -> Replica:
    """Three entries: offsets 0-3 (two requests, three batches), 4-5, 6. In memory, or all but the last on disk."""
    replica = Replica()
    replica.lead()
    replica.append(batch(1) + batch(2))
    replica.append(batch(1))
    replica.collect()
    replica.commit()
    replica.produce(batch(2))
    replica.produce(batch(1))
    if request.param == "disk":
        replica.group.log.memory_from = replica.group.log.last_index
    return replica


def offsets(replica: Replica, offset: int, max_bytes: int = 1 << 20, min_one: bool = True) -> list[int]:
    result = replica.read(offset, max_bytes, min_one=min_one)
    assert result.error is ErrorCode.NONE
    data = b"".join(result.chunks)
    assert len(data) == result.size
    return [record.offset for record in read_batches(data)]


def test_read_starts_with_the_batch_that_contains_the_offset(leader: Replica) -> None:
    got = offsets(leader, 2)
    assert got[:3] == [1, 2, 3] and got == list(range(1, got[-1] + 1))
    assert offsets(leader, 3)[0] == 3 and offsets(leader, 5)[0] == 4 and offsets(leader, 6) == [6]


def test_consumer_reads_everything_in_order(leader: Replica) -> None:
    for max_bytes in (1, 80, 160, 250, 400, 1 << 20):
        got: list[int] = []
        while not got or got[-1] < 6:
            piece = offsets(leader, got[-1] + 1 if got else 0, max_bytes)
            assert piece
            got.extend(piece)
        assert got == list(range(7))


def test_max_bytes_splits_an_entry_between_batches(leader: Replica) -> None:
    size = len(batch(1)) + len(batch(2))
    assert offsets(leader, 0, size) == [0, 1, 2]
    assert offsets(leader, 0, size - 1) == [0]
    assert offsets(leader, 0, 10) == [0], "the first batch is returned whatever its size"
    assert offsets(leader, 0, 10, min_one=False) == []


def test_wrong_remembered_position_is_ignored(leader: Replica) -> None:
    assert offsets(leader, 0, len(batch(1))) == [0]
    cursors = leader.partition._reader.cursors
    for key in list(cursors._positions):
        cursors.remember(*key, position=7)
    assert offsets(leader, 1)[0] == 1


def test_offset_out_of_range(leader: Replica) -> None:
    leader.append(batch(2))
    leader.collect()
    assert leader.partition.log_end_offset == 9
    for offset in (7, 8, 9):
        result = leader.read(offset)
        assert (result.error, list(result.chunks), result.high_watermark) == (ErrorCode.NONE, [], 7)
    for offset in (-1, 10):
        assert leader.read(offset) == ReadResult(ErrorCode.OFFSET_OUT_OF_RANGE)


def test_errors_contain_no_offsets(leader: Replica) -> None:
    """librdkafka uses the high watermark even of error responses. That of a deposed leader may be outdated."""
    assert leader.read(0).high_watermark == 7
    leader.depose(2)
    refused = leader.read(0)
    assert refused.error is ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert (refused.high_watermark, refused.last_stable_offset, refused.log_start_offset) == (-1, -1, -1)


def test_read_stops_at_the_high_watermark(leader: Replica) -> None:
    leader.append(batch(2))
    leader.collect()
    leader.flush()
    assert offsets(leader, 6) == [6]
    leader.commit()
    assert offsets(leader, 6) == [6, 7, 8]


def test_fencing_by_leader_epoch(leader: Replica) -> None:
    assert leader.read(0, epoch=1).error is ErrorCode.NONE
    assert leader.read(0, epoch=0).error is ErrorCode.FENCED_LEADER_EPOCH
    assert leader.read(0, epoch=2).error is ErrorCode.UNKNOWN_LEADER_EPOCH
    assert leader.list_offset(-1, epoch=0)[0] is ErrorCode.FENCED_LEADER_EPOCH
    assert leader.partition.end_of_epoch(2, 1)[0] is ErrorCode.UNKNOWN_LEADER_EPOCH


def test_reads_require_leadership_and_a_lease(leader: Replica) -> None:
    leader.group.lease = False
    assert leader.read(0).error is ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert leader.list_offset(-1)[0] is ErrorCode.NOT_LEADER_OR_FOLLOWER
    leader.group.lease = True
    leader.depose(2)
    assert leader.read(0).error is ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert leader.partition.end_of_epoch(-1, 1)[0] is ErrorCode.NOT_LEADER_OR_FOLLOWER


def test_new_leader_returns_no_offsets_before_it_serves(leader: Replica) -> None:
    leader.depose(2, leader=1)
    assert leader.list_offset(-1)[0] is ErrorCode.OFFSET_NOT_AVAILABLE
    assert leader.read(0).error is ErrorCode.NOT_LEADER_OR_FOLLOWER


def test_leadership_lost_during_a_disk_read() -> None:
    replica = Replica()
    replica.lead()
    replica.produce(batch())
    replica.produce(batch())
    replica.group.log.memory_from = replica.group.log.last_index
    replica.group.delayed = []
    answers: list[ErrorCode] = []
    replica.partition.read(0, 100, -1, False, True, lambda r: answers.append(r.error))
    replica.partition.list_offset(T, -1, False, lambda error, *_: answers.append(error))
    assert answers == []
    replica.depose(2)
    for job in replica.group.delayed:
        job()
    assert answers == [ErrorCode.NOT_LEADER_OR_FOLLOWER] * 2


@pytest.fixture
def on_disk() -> Replica:
    """Two entries. The first is only on disk."""
    replica = Replica()
    replica.lead()
    replica.produce(batch())
    replica.produce(batch(timestamp=T + 1))
    replica.group.log.memory_from = replica.group.log.last_index
    return replica


def test_unexpected_error_after_a_disk_read_fails_the_read(on_disk: Replica, monkeypatch: pytest.MonkeyPatch) -> None:
    """The event loop only logs what a callback raises, so the callback must respond first."""
    on_disk.group.delayed = []
    answers: list[ErrorCode] = []
    on_disk.partition.read(0, 100, -1, False, True, lambda r: answers.append(r.error))
    (finish,) = on_disk.group.delayed
    monkeypatch.setattr(FakeReadJob, "run", lambda job: job.entries.append(None))  # not an entry
    with pytest.raises((AttributeError, TypeError)):  # compiled modules raise TypeError
        finish()
    assert answers == [ErrorCode.KAFKA_STORAGE_ERROR]


def test_unexpected_error_after_a_disk_read_fails_the_lookup_by_time(on_disk: Replica, monkeypatch: pytest.MonkeyPatch) -> None:
    on_disk.group.delayed = []
    answers: list[ErrorCode] = []
    on_disk.partition.list_offset(T + 1, -1, False, lambda error, *_: answers.append(error))
    monkeypatch.setattr(on_disk.group.log, "memory_slice", Mock(side_effect=KeyError))
    with pytest.raises(KeyError):
        for finish in on_disk.group.delayed:
            finish()
    assert answers == [ErrorCode.KAFKA_STORAGE_ERROR]


def test_batches_may_span_chunks() -> None:
    source, target = Replica(), Replica()
    source.lead()
    source.append(batch(2) + batch(3))
    source.append(batch(4))
    (entry,) = source.collect()
    payload = entry.payload()
    for cut in range(1, len(payload), 17):
        chunks = (payload[:cut], payload[cut : cut + 5], payload[cut + 5 :])
        target = Replica()
        target.group.log.all = [
            source.group.log.all[0],
            Entry(1, 2, EntryKind.DATA, chunks, entry.size, entry.payload_crc, 0, 9),
        ]
        target.commit()
        assert target.partition.high_watermark == 9
        target.group.term, target.group.leader = 1, 1
        target.lead(2)
        assert offsets(target, 3) == [2, 3, 4, 5, 6, 7, 8]


def test_large_entry_is_read_from_disk_once() -> None:
    replica = Replica()
    replica.lead()
    for _ in range(20):
        replica.append(batch(1))
    replica.collect()
    replica.commit()
    replica.group.log.memory_from = replica.group.log.last_index + 1
    got: list[int] = []
    while len(got) < 20:
        got.extend(offsets(replica, len(got), 2 * len(batch(1))))
    assert got == list(range(20)) and replica.group.disk_reads == 1


def test_a_batch_that_does_not_fit_is_not_read_from_disk_by_every_fetch(monkeypatch):
    replica = Replica()
    monkeypatch.setattr(replica.read_cache, "_limit_bytes", 0)
    replica.lead()
    replica.produce(batch(5))
    replica.group.log.memory_from = replica.group.log.last_index + 1
    size = len(batch(5))
    assert [replica.read(0, size - 1, min_one=False).size for _ in range(5)] == [0] * 5
    assert replica.group.disk_reads == 1
    assert replica.read(0, size - 1, min_one=True).size == replica.read(0, size, min_one=False).size == size


def test_available_bytes_is_0_at_the_end(leader: Replica) -> None:
    assert leader.partition.available_bytes(7) == leader.partition.available_bytes(99) == 0
    assert leader.partition.available_bytes(6) >= 1
    total = sum(e.size for e in leader.group.log.all)
    assert leader.partition.available_bytes(0) == total


def test_available_bytes_after_a_restart_follows_the_size_of_the_log(leader: Replica) -> None:
    again = leader.make_partition()
    again.restore(leader.partition.capture())
    assert again.available_bytes(0) == leader.group.log.size_bytes


class TestWaiters:
    def test_woken_once_by_the_high_watermark(self) -> None:
        replica = Replica()
        replica.lead()
        woken: list[int] = []
        replica.partition.add_waiter(lambda: woken.append(replica.partition.high_watermark))
        replica.append(batch())
        replica.collect()
        assert woken == []
        replica.commit()
        replica.produce(batch())
        assert woken == [1]

    def test_woken_by_lost_leadership_and_not_after_removal(self) -> None:
        replica = Replica()
        replica.lead()
        woken: list[str] = []

        def first() -> None:
            woken.append("first")
            replica.partition.remove_waiter(second)

        def second() -> None:
            woken.append("second")

        replica.partition.add_waiter(first)
        replica.partition.add_waiter(second)
        replica.depose(2)
        assert woken == ["first"]

    def test_waiter_added_by_a_waiter_waits_for_the_next_advance(self) -> None:
        replica = Replica()
        replica.lead()
        count = 0

        def again() -> None:
            nonlocal count
            count += 1
            replica.partition.add_waiter(again)

        replica.partition.add_waiter(again)
        replica.produce(batch())
        replica.produce(batch())
        assert count == 2


class TestListOffsets:
    @pytest.fixture(params=["memory", "disk", "split"])
    def log(self, request: pytest.FixtureRequest) -> Replica:
        """Timestamps T+0..2 at 0-2 (gzip), T+100 at 3, T+50..51 at 4-5, T+200..203 at 6-9 (lz4), T+150 at 10."""
        replica = Replica()
        replica.lead()
        for records in (batch(3, T, 1), batch(1, T + 100), batch(2, T + 50), batch(4, T + 200, 3), batch(1, T + 150)):
            replica.produce(records)
        replica.group.log.memory_from = {"memory": 1, "disk": replica.group.log.last_index + 1, "split": 4}[request.param]
        return replica

    @pytest.mark.parametrize(
        ("timestamp", "expected"),
        [
            (0, (T, 0)),
            (T, (T, 0)),
            (T + 1, (T + 1, 1)),
            (T + 3, (T + 100, 3)),
            (T + 60, (T + 100, 3)),
            (T + 101, (T + 200, 6)),
            (T + 202, (T + 202, 8)),
        ],
    )
    def test_first_record_with_the_timestamp_or_later(self, log: Replica, timestamp: int, expected: tuple[int, int]) -> None:
        assert log.list_offset(timestamp) == (ErrorCode.NONE, *expected, 1)

    def test_timestamp_after_all_records(self, log: Replica) -> None:
        assert log.list_offset(T + 204) == (ErrorCode.NONE, -1, -1, -1)

    def test_special_timestamps(self, log: Replica) -> None:
        log.append(batch(1, T + 900))
        log.collect()
        assert log.list_offset(-1) == (ErrorCode.NONE, -1, 11, 1)
        assert log.list_offset(-2) == log.list_offset(-4) == (ErrorCode.NONE, -1, 0, 1)
        assert log.list_offset(-3) == (ErrorCode.NONE, T + 203, 9, 1)
        assert log.list_offset(-5) == (ErrorCode.NONE, -1, -1, -1)
        assert log.list_offset(-6) == log.list_offset(-5)
        assert log.list_offset(-7)[0] is ErrorCode.INVALID_REQUEST

    def test_uncommitted_records_are_ignored(self, log: Replica) -> None:
        log.partition._max_timestamp = T + 10_000
        log.append(batch(1, T + 900))
        log.collect()
        assert log.list_offset(T + 300) == (ErrorCode.NONE, -1, -1, -1)

    def test_deleted_records_are_ignored(self, log: Replica) -> None:
        done: list[tuple[ErrorCode, int]] = []
        log.partition.advance_log_start(9, lambda *r: done.append(r))
        log.collect()
        log.commit()
        assert done == [(ErrorCode.NONE, 9)]
        assert log.list_offset(0) == (ErrorCode.NONE, T + 203, 9, 1)
        assert log.list_offset(-3) == (ErrorCode.NONE, T + 203, 9, 1)
        log.partition.advance_log_start(10, lambda *r: done.append(r))
        log.collect()
        log.commit()
        assert log.list_offset(-3) == (ErrorCode.NONE, T + 150, 10, 1), "the newest record was deleted, so the rest is searched"
        log.produce(batch(1, T + 1))
        assert log.list_offset(T + 140) == (ErrorCode.NONE, T + 150, 10, 1), "an upper bound, not the timestamp of the last batch"

    def test_undecodable_batch_returns_its_base_offset(self, log: Replica) -> None:
        bad = batch(4, T + 300, 4)
        bad[70:] = b"\x00" * (len(bad) - 70)
        from chronik._kafka.records.builder import seal

        seal(bad)
        log.produce(bad)
        assert log.list_offset(T + 302) == (ErrorCode.NONE, T + 303, 11, 1)

    def test_empty(self) -> None:
        replica = Replica()
        replica.lead()
        assert replica.list_offset(-1) == (ErrorCode.NONE, -1, 0, 1)
        assert replica.list_offset(-3) == replica.list_offset(0) == (ErrorCode.NONE, -1, -1, -1)


def test_end_of_epoch_follows_the_terms_of_the_log() -> None:
    """KIP-320."""
    replica = Replica()
    replica.lead(1)
    replica.produce(batch(2))
    replica.depose(3)
    replica.lead(4)
    replica.produce(batch(3))
    replica.append(batch(1))
    replica.collect()
    ask = replica.partition.end_of_epoch
    assert ask(-1, 0) == (ErrorCode.NONE, 0, 0)
    assert ask(-1, 1) == ask(-1, 3) == (ErrorCode.NONE, 1, 2)
    assert ask(-1, 4) == (ErrorCode.NONE, 4, 5)
    assert ask(-1, 5) == (ErrorCode.NONE, -1, -1)


def test_epochs_whose_records_are_deleted_end_at_the_log_start() -> None:
    """A consumer inside the deleted range must not be told that the log was truncated below its position."""
    replica = Replica()
    for term in (1, 3, 5):
        replica.lead(term)
        replica.produce(batch(10))
        replica.depose(term + 1)
    replica.lead(7)
    replica.partition.advance_log_start(15, lambda *_: None)
    replica.collect()
    replica.commit()
    ends = [replica.partition.end_of_epoch(-1, epoch)[1:] for epoch in (0, 1, 3, 5, 7)]
    assert ends == [(0, 15), (1, 15), (3, 20), (5, 30), (7, 30)]
    assert replica.list_offset(-2) == (ErrorCode.NONE, -1, 15, 3)


class TestLogStart:
    def test_log_start_only_increases_up_to_the_high_watermark(self) -> None:
        replica = Replica()
        replica.lead()
        replica.produce(batch(5))
        answers: list[tuple[ErrorCode, int]] = []

        def ask(offset: int) -> None:
            replica.partition.advance_log_start(offset, lambda *r: answers.append(r))
            replica.collect()
            replica.commit()

        for offset in (3, 2, 6, -1, -2):
            ask(offset)
        assert answers == [
            (ErrorCode.NONE, 3),
            (ErrorCode.NONE, 3),
            (ErrorCode.OFFSET_OUT_OF_RANGE, -1),
            (ErrorCode.NONE, 5),
            (ErrorCode.OFFSET_OUT_OF_RANGE, -1),
        ]
        assert replica.partition.log_start_offset == 5
        assert replica.read(4).error is ErrorCode.OFFSET_OUT_OF_RANGE
        assert replica.read(5).error is ErrorCode.NONE

    def test_refused_command_is_answered_and_can_be_repeated(self) -> None:
        replica = Replica()
        replica.lead()
        replica.produce(batch(5))
        answers: list[tuple[ErrorCode, int]] = []
        replica.partition.advance_log_start(4, lambda *r: answers.append(r))
        replica.group.refusing = True
        replica.collect()
        replica.group.refusing = False
        replica.partition.advance_log_start(4, lambda *r: answers.append(r))
        replica.collect()
        replica.commit()
        assert answers == [(ErrorCode.REQUEST_TIMED_OUT, -1), (ErrorCode.NONE, 4)]

    def test_requests_of_one_turn_share_an_entry(self) -> None:
        replica = Replica()
        replica.lead()
        replica.produce(batch(5))
        answers: list[tuple[ErrorCode, int]] = []
        for offset in (2, 4, 3):
            replica.partition.advance_log_start(offset, lambda *r: answers.append(r))
        assert len(replica.collect()) == 1
        replica.commit()
        assert answers == [(ErrorCode.NONE, 4)] * 3

    def test_unknown_when_leadership_is_lost(self) -> None:
        replica = Replica()
        replica.lead()
        replica.produce(batch(5))
        answers: list[tuple[ErrorCode, int]] = []
        replica.partition.advance_log_start(4, lambda *r: answers.append(r))
        replica.depose(2)
        assert answers == [(ErrorCode.REQUEST_TIMED_OUT, -1)]


class TestState:
    def test_restored_state_continues(self) -> None:
        replica = Replica()
        replica.lead()
        for sequence in range(7):
            replica.produce(idempotent(sequence))
        captured = replica.partition.capture()
        assert captured is not None and captured is replica.partition.capture(), "an unchanged state is not encoded again"
        replica.produce(idempotent(7))
        again = replica.make_partition()
        assert again.restore(captured) == captured.index
        again.apply(replica.group.log.all[captured.index :])
        assert again.snapshot() == replica.partition.snapshot()
        assert again.high_watermark == 8

    def test_nothing_to_restore(self) -> None:
        assert Replica().partition.restore(None) == 0

    def test_high_watermark_never_decreases(self) -> None:
        replica = Replica()
        replica.lead()
        old = replica.partition.snapshot()
        replica.produce(batch())
        replica.depose(2)
        with pytest.raises(InvariantError):
            replica.partition.install(1, old)

    def test_install_replaces_everything(self) -> None:
        source, target = Replica(), Replica()
        source.lead()
        source.produce(idempotent(0, 3))
        target.partition.install(2, source.partition.snapshot())
        assert target.partition.snapshot() == source.partition.snapshot()
        captured = target.partition.capture()
        assert captured is not None and captured.index == 2

    def test_install_forgets_cached_reads(self) -> None:
        source, target = Replica(), Replica()
        source.lead()
        source.produce(batch())
        target.read_cache.put(target.partition.group_id, source.group.log.all)
        target.partition.install(2, source.partition.snapshot())
        assert target.read_cache.size_bytes == 0, "the entries may be compacted in the new log"

    @pytest.mark.parametrize("data", [b"", b"\x90", b"\xff" * 20, b"\x96\x63\x00\x00\x00\x00\x90"])
    def test_damaged_or_newer_state_is_refused(self, data: bytes) -> None:
        with pytest.raises(DamageError):
            decode_state(data)
        with pytest.raises(DamageError):
            Replica().partition.restore(AppliedState(1, data))

    def test_unknown_command_stops_the_worker(self) -> None:
        replica = Replica()
        replica.lead()
        command = bytearray(encode_command(LogStart(1)))
        command[2] = 9
        replica.group.log.add(1, Proposal(EntryKind.COMMAND, (command,), len(command), 0, 0))
        with pytest.raises(InvariantError):
            replica.commit()


def test_fake_log_offsets_match_the_real_log() -> None:
    log = FakeLog()
    log.add(1, Proposal(EntryKind.NOOP, (), 0, 0, 0))
    log.add(1, Proposal(EntryKind.DATA, (b"x",), 1, 0, 3))
    assert (log.next_offset, log.index_of_offset(2), log.index_of_offset(3), log.term_runs()) == (3, 2, None, [(1, 1, 0)])


def test_small_rest_of_an_entry_is_read_with_the_next_one() -> None:
    replica = Replica()
    replica.lead()
    for _ in range(3):
        for _ in range(7):
            replica.append(batch(1))
        replica.collect()
        replica.commit()
    replica.group.log.memory_from = replica.group.log.last_index + 1
    limit = 6 * len(batch(1))
    pieces, offset = [], 0
    while offset < 21:
        got = offsets(replica, offset, limit)
        pieces.append(len(got))
        offset = got[-1] + 1
    assert pieces == [6, 6, 6, 3], "full responses, although entries have seven batches"
    assert replica.group.disk_reads == 3, "each entry is read once"


def test_lookup_by_time_survives_the_deletion_of_the_segment_that_it_reads() -> None:
    replica = Replica()
    replica.lead()
    for timestamp in (5, 7, 9):
        replica.produce(batch(timestamp=timestamp))
    log = replica.group.log
    log.memory_from = log.last_index  # the others are on disk
    original, jobs = log.read_job_at_timestamp, [FakeReadJob(())]
    log.read_job_at_timestamp = lambda timestamp: jobs.pop() if jobs else original(timestamp)  # type: ignore[method-assign]
    assert replica.list_offset(6)[1:3] == (7, 1)
