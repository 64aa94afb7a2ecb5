"""Batches of another cluster in a partition's log, and the promotion."""

from random import Random

import msgspec
import pytest

from broker.mirror.comparing import Comparison, compare_batches
from broker.mirror.copy import Copy
from broker.mirror.source import Leader
from broker.partition.config import TopicConfig
from broker.partition.copy_state import PROMOTED, SEALED, CopyState
from broker.partition.state import encode_command
from chronik._kafka.errors import ErrorCode
from chronik._kafka.gaps import Retained
from chronik._kafka.protocol._generated.fetch import PartitionData
from chronik._kafka.records.batch import CONTROL_BIT, TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch, gap_batch, seal
from chronik._kafka.records.control import Marker, marker_batch, read_marker
from chronik._kafka.records.copied import DamagedBatchError, RunLimits, UnusableBatchError, next_run
from chronik._kafka.records.reader import Record, read_batches
from tests.unit.partition.fakes import Replica, idempotent

LIMITS = RunLimits(300, 3, 1000)


def batch(offset, count=1, epoch=40, attributes=0, value=b"v"):
    return build_batch([Record(0, 1_700_000_000_000, b"k", value)] * count, 0, (7, 0, 0), offset, epoch, attributes)


class Mirrored(Replica):
    def __init__(self, **settings):
        super().__init__(TopicConfig(mirror="old", **settings))
        self.elect()

    def elect(self):
        """A new term, from the stored state. What was not proposed is lost."""
        self.depose(self.group.term)
        state, config = self.partition.capture(), self.partition.config
        self.partition = self.make_partition()
        self.partition.configure(config)
        self.partition.restore(state)
        self.lead(self.group.term + 1)
        self.writer = self.partition.copy_writer()
        self.copy = Copy(self.partition, self.writer, b"", lambda: self.wall_ms)

    def settle(self, entries=1000):
        for _ in range(entries):
            if (proposal := self.partition.collect(1 << 20)) is None:
                break
            self.group.log.add(self.group.term, proposal)
        self.flush()
        self.commit()

    def take(self, *batches, entries=1000):
        list(self.copy.take(PartitionData(records=b"".join(batches), high_watermark=2**62)))
        self.settle(entries)

    def offsets(self, start=0):
        return [record.offset for record in read_batches(b"".join(self.read(start).chunks))]


@pytest.mark.parametrize("gap", [1, 2**31 - 2, 2**31 - 1, 2**31, 2**32, 2**35 + 3])
def test_gaps_are_kept(gap):
    replica = Mirrored()
    replica.take(batch(0), batch(1 + gap, 2))
    assert replica.offsets() == [0, gap + 1, gap + 2] and replica.offsets(gap) == [gap + 1, gap + 2]
    assert max(entry.record_count for entry in replica.group.log.all) < 2**31 and replica.pending_reported == 0


def test_only_records_that_are_thinned_after_the_copy_began_are_a_warning():
    replica = Mirrored()

    def fetched(offset, intact_offset):
        if replica.copy.needs_retained(PartitionData(records=batch(offset))):
            replica.copy.note_retained(Retained(0, intact_offset))
        replica.take(batch(offset))
        return replica.partition.copy_state.warning

    assert [fetched(offset, 9) for offset in (0, 4, 9, 12)] == [""] * 4
    assert fetched(20, 20) == "the source deleted the finished jobs among offsets 13 to 19 before they were copied"


def test_the_log_starts_inside_a_batch():
    replica = Mirrored()
    replica.copy.out_of_range(2**32 + 2, 2**32 + 5)
    replica.take(batch(2**32, 5))
    assert replica.partition.log_start_offset == 2**32 + 2 and not replica.partition.copy_state.warning
    assert replica.read(2**32 + 1).error == ErrorCode.OFFSET_OUT_OF_RANGE


def test_empty_batches_become_gaps_and_open_no_transaction():
    empty = [gap_batch(1, 4), gap_batch(5, 5)]
    for one, attributes in zip(empty, (TRANSACTIONAL_BIT, TRANSACTIONAL_BIT | CONTROL_BIT), strict=True):
        one[22], one[43:53] = attributes, bytes(10)
        seal(one)
    replica = Mirrored()
    replica.take(batch(0), *empty)
    assert (replica.offsets(), replica.partition.last_stable_offset, read_marker(empty[1])) == ([0], 6, None)


@pytest.mark.parametrize("entries", range(3))
def test_an_epoch_without_its_batch_is_no_truncation(entries):
    replica = Mirrored()
    replica.take(batch(0, 2))
    replica.take(batch(2**33, epoch=41), entries=entries)
    replica.elect()
    replica.copy.check_epoch(Leader(1, 41, b""), 40, 2)
    assert replica.copy.checked and replica.pending_reported == 0


@pytest.mark.parametrize(("leader_epoch", "answer"), [(41, (40, 1)), (41, (39, 9)), (0, (-1, -1))])
def test_lost_records_are_noticed(leader_epoch, answer):
    replica = Mirrored()
    replica.take(batch(0, 2))
    replica.copy.check_epoch(Leader(1, leader_epoch, b""), *answer)
    assert "truncated" in replica.writer.state.stopped


@pytest.mark.parametrize(
    ("bad", "reason"),
    [(batch(1, 3), "rewritten"), (bytes(16) + b"\1" + bytes(20), "0.11"), (batch(2, attributes=CONTROL_BIT), "marker"), (batch(2**60), "jump")],
)
def test_the_copy_stops_before_a_batch_that_cannot_be_stored(bad, reason):
    replica = Mirrored()
    replica.take(batch(0, 2), bad)
    assert reason in replica.partition.copy_state.stopped and replica.partition.high_watermark == 2


def test_a_batch_above_the_limit_is_refused():
    with pytest.raises(UnusableBatchError, match="the limit here is 1000"):
        next_run(memoryview(batch(0, value=bytes(1000))), 0, 1, LIMITS)


def test_damaged_responses_give_only_whole_batches_of_the_source():
    random = Random(1)
    for _ in range(2000):
        data = bytearray().join(batch(10 * number, 2, value=b"%d" % number) for number in range(4))
        data[random.randrange(len(data))] = random.randrange(256)
        try:
            run = next_run(memoryview(data)[: random.randrange(len(data))], 0, 1, LIMITS)
        except UnusableBatchError, DamagedBatchError:
            continue
        if run is not None:
            assert [record.value for record in read_batches(run.records)] == [b"0", b"0", b"1", b"1", b"2", b"2"][: 2 * run.batches]


def test_clients_cannot_change_a_copy():
    replica, answers = Mirrored(), []
    replica.take(batch(0))
    assert "mirror promote old" in replica.produce(idempotent(0)).message
    replica.partition.advance_log_start(1, lambda error, _: answers.append(error))
    replica.partition.append_marker(Marker(9, 0, 0, False), lambda result: answers.append(result.error))
    assert answers == [ErrorCode.POLICY_VIOLATION, ErrorCode.NONE] and replica.partition.log_end_offset == 1


@pytest.mark.parametrize("entries", range(3))
def test_a_later_leader_finishes_the_promotion_and_copies_nothing(entries):
    replica = Mirrored()
    replica.take(batch(0, attributes=TRANSACTIONAL_BIT), entries=0)
    replica.writer.promote(replica.partition.last_stable_offset)
    replica.writer.promote(replica.partition.last_stable_offset)
    replica.settle()
    assert replica.partition.copy_state.phase == SEALED and replica.produce(idempotent(0)).error == ErrorCode.POLICY_VIOLATION
    replica.writer.promote(replica.partition.last_stable_offset)
    replica.settle(entries)
    replica.elect()
    assert not replica.writer.copying
    replica.writer.promote(replica.partition.last_stable_offset)
    replica.settle()
    assert replica.partition.copy_state.phase == PROMOTED
    assert replica.produce(idempotent(0)).base_offset == 2  # the same id and sequence as the copied batch
    assert replica.partition.producers.transactions.aborted.ranges(3) == [(7, 0, 1)]


@pytest.mark.parametrize(("days", "offset", "warned"), [(2, 5, True), (2, 1, False), (0, 5, False)])
def test_tombstones_that_may_be_missed_are_reported(days, offset, warned):
    replica = Mirrored(compacted=True)
    replica.take(batch(0))
    replica.wall_ms += days * 86_400_000
    replica.elect()
    replica.take(batch(offset))
    assert bool(replica.partition.copy_state.warning) == warned
    replica.copy.out_of_range(20, 30)
    assert ("deleted keys" if warned else "deleted the offsets") in replica.copy.gap
    replica.wall_ms += 3_600_000
    assert bool(replica.copy.gap) == warned


def test_a_clock_that_was_ahead_hides_no_later_pause():
    replica = Mirrored(compacted=True)
    replica.wall_ms += 365 * 86_400_000
    replica.take(batch(0))
    replica.wall_ms -= 365 * 86_400_000
    replica.take(batch(1))
    assert not replica.copy.gap
    replica.wall_ms += 2 * 86_400_000
    replica.elect()
    replica.take(batch(5))
    assert "deleted keys" in replica.copy.gap


def marker(offset, commit):
    return offset.to_bytes(8, "big") + marker_batch(Marker(7, 0, 0, commit), 1)[8:]


@pytest.mark.parametrize("emptied", [b"", gap_batch(2, 2)], ids=["removed", "emptied"])
def test_a_removed_abort_marker_stops_the_copy(emptied):
    replica = Mirrored(compacted=True)
    replica.take(batch(0, attributes=TRANSACTIONAL_BIT))
    replica.wall_ms += 2 * 86_400_000
    later = (emptied, batch(3, attributes=TRANSACTIONAL_BIT), marker(4, commit=True))
    replica.take(build_batch([Record(0, 1, b"other", b"v")], 0, (8, 0, 0), 1, 40), *later)
    assert replica.partition.last_stable_offset == 0
    replica.elect()
    replica.take(*later)
    assert "marker" in replica.partition.copy_state.stopped and replica.partition.high_watermark == 2


@pytest.mark.parametrize("rest_ms", [9_000, 11_000])
@pytest.mark.parametrize("attributes", [0, TRANSACTIONAL_BIT], ids=["tombstone", "marker"])
def test_a_short_delete_retention_counts_as_it_is(attributes, rest_ms):
    replica = Mirrored(compacted=True, delete_retention_ms=10_000)
    replica.take(batch(0, attributes=attributes))
    entries = len(replica.group.log.all)
    for _ in range(20):
        replica.wall_ms += 5_000
        replica.copy.saw_end(1)
        replica.settle()
    assert len(replica.group.log.all) == entries, "an idle copy does not write more often"
    replica.wall_ms += rest_ms
    replica.take(batch(5, attributes=attributes))
    state = replica.partition.copy_state
    assert bool(state.stopped if attributes else state.warning) == (rest_ms > 10_000)


def test_gaps_after_the_marker_do_not_stop_the_copy():
    replica = Mirrored(compacted=True)
    replica.take(batch(0, attributes=TRANSACTIONAL_BIT))
    replica.wall_ms += 2 * 86_400_000
    later = (batch(5, attributes=TRANSACTIONAL_BIT), marker(9, commit=True))
    replica.take(marker(1, commit=False), *later)
    replica.take(*later)
    assert replica.partition.last_stable_offset == 10 and replica.partition.producers.transactions.aborted.ranges(10) == [(7, 0, 1)]


def test_a_first_copy_that_takes_days_passes_gaps_in_transactions():
    replica = Mirrored(compacted=True)
    for offset in range(0, 100, 10):
        replica.take(batch(offset, attributes=TRANSACTIONAL_BIT))
        replica.wall_ms += 8 * 3_600_000
        replica.take(marker(offset + 5, commit=True))
    assert replica.partition.last_stable_offset == 96


@pytest.mark.parametrize(
    ("ours", "compacted", "expected"),
    [
        (batch(0, 3, epoch=1) + batch(3), False, (3, 0, "")),
        (batch(0, 3) + batch(3, value=b"w"), True, (2, 0, "the records at offset 3 differ")),
        (batch(3), False, (0, 0, "only the source has this record at offset 1")),
        (batch(0, 2) + batch(3), True, (2, 1, "")),
    ],
)
def test_compare(ours, compacted, expected):
    result = Comparison(1, 4)
    compare_batches(batch(0, 3) + batch(3) + batch(4)[:-1], ours, compacted, result)
    assert (result.records, result.compacted, result.difference) == expected


def test_a_batch_that_the_source_has_thinned_out_is_no_difference():
    result = Comparison(0, 3)
    compare_batches(batch(0) + batch(2), batch(0) + batch(1) + batch(2), False, result)
    assert (result.records, result.compacted, result.difference) == (2, 1, "")


def test_release_0_2_reads_the_state():
    """It knows these fields, and skips the later ones."""
    numbers = ("phase", "start_offset", "epoch", "epoch_offset", "earlier_epoch", "earlier_end", "complete_ms")
    fields = [*((name, int) for name in numbers), ("stopped", str), ("warning", str), ("copied_ms", int), ("resumed_offset", int)]
    values = {name: kind(number) for number, (name, kind) in enumerate(fields)}
    command = encode_command(CopyState(**values, warned_ms=1, sealed_offset=2))
    old = msgspec.defstruct("Old", fields, array_like=True)
    assert msgspec.structs.asdict(msgspec.msgpack.decode(command, type=tuple[int, int, old])[2]) == values
