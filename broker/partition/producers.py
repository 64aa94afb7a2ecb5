"""State of the producers of a partition: their last five batches with the original offsets, and their open transactions (KIP-98, KIP-360, KIP-890).

`applied` and `transactions` are pure functions of the log: data entries add batches and markers, expiry commands remove producers. `overlay` exists
on the leader only: `applied` plus the batches and markers that are appended but not applied, in log order. A new leader starts with an empty overlay,
because it serves only after everything before its no-op is applied. No clock, no Raft, no disk.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from broker.partition.producer_entry import AppendedBatch, ProducerEntry
from broker.partition.transactions import TransactionIndex
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.records.batch import CONTROL_BIT, MAX_SEQUENCE, TRANSACTIONAL_BIT, BatchInfo, is_ahead, last_sequence, stored_batches
from chronik._kafka.records.control import Marker, MarkerEnd, markers_of
from wal.entry import Buffer

REMEMBERED_BATCHES: Final = 5
"""A client has at most five requests in flight per connection, so a retried batch is one of the last five."""
PRODUCERS_MAX = 50_000
"""Producers without an open transaction. Beyond this, a tenth of them is forgotten: those that have not written for longest."""
CONDITIONAL_IDS: Final = 1 << 62
"""The first batch of producer CONDITIONAL_IDS + N is refused once offset N is taken (ADR 80). Far above the ids that a cluster gives out."""


class SequenceGapError(KafkaError):
    """Earlier batches of the producer are missing, and it may still send them."""


def advance(entry: ProducerEntry | None, epoch: int, batch: AppendedBatch, transactional: int = 0) -> ProducerEntry:
    """Return the producer's state after `batch`. A new epoch drops the batches of the old one, but keeps its open transaction.

    Batches without a sequence, written by coordinators, are never retried by a client and are not remembered.
    """
    batches = entry.batches if entry is not None and entry.epoch == epoch else ()
    has_sequence = batch.base_sequence >= 0
    if has_sequence:
        batches = batches[1 - REMEMBERED_BATCHES :] + (batch,)  # noqa: RUF005 - compiled code would build a list for an asterisk
    timestamp = -1 if has_sequence else batch.timestamp
    if entry is None:
        return ProducerEntry(epoch, batches, batch.last_offset, batch.base_offset if transactional else -1, -1, timestamp)
    first_offset = batch.base_offset if transactional and entry.first_offset < 0 else entry.first_offset
    return ProducerEntry(epoch, batches, batch.last_offset, first_offset, entry.coordinator_epoch, timestamp)


def end_transaction(entry: ProducerEntry | None, epoch: int, coordinator_epoch: int, offset: int, timestamp: int = -1) -> ProducerEntry:
    """Return the producer's state after a marker at `offset`. A new epoch drops the old batches: the next one starts at sequence 0 (KIP-890)."""
    batches = entry.batches if entry is not None and entry.epoch == epoch else ()
    return ProducerEntry(epoch, batches, offset, -1, coordinator_epoch, timestamp)


class ProducerDescription(NamedTuple):
    """A producer, for DescribeProducers. -1 = no value."""

    producer_id: int
    epoch: int
    last_sequence: int
    last_timestamp: int
    coordinator_epoch: int
    first_offset: int


class Verdict:
    """Result of a check: all batches are new (pass `changes` to `appended`), or all are retries (`duplicate`: first and last original batch)."""

    __slots__ = ("changes", "duplicate")

    def __init__(self, changes: dict[int, ProducerEntry], duplicate: tuple[AppendedBatch, AppendedBatch] | None = None) -> None:
        self.changes = changes
        self.duplicate = duplicate


class ProducerTable:
    """The producers of one partition. Invariant: an overlay entry is newer than the applied one; without it, the applied entry is current. A producer
    has a transaction in `transactions` exactly if its entry in `applied` has one."""

    __slots__ = ("applied", "overlay", "transactions")

    def __init__(self) -> None:
        self.applied: dict[int, ProducerEntry] = {}
        self.overlay: dict[int, ProducerEntry] = {}
        self.transactions = TransactionIndex()

    def find(self, producer_id: int) -> ProducerEntry | None:
        """Return the producer's newest state, including what is appended but not applied."""
        return self.overlay.get(producer_id) or self.applied.get(producer_id)

    def describe(self) -> Iterator[ProducerDescription]:
        """All producers, as applied. The result may be read in several turns of the event loop."""
        for producer_id, entry in dict(self.applied).items():
            sequence, timestamp = (entry.batches[-1].last_sequence, entry.batches[-1].timestamp) if entry.batches else (-1, -1)
            if entry.timestamp >= 0:
                timestamp = entry.timestamp
            yield ProducerDescription(producer_id, entry.epoch, sequence, timestamp, entry.coordinator_epoch, entry.first_offset)

    def is_open(self, producer_id: int, epoch: int) -> bool:
        """Whether the producer has an open transaction here in this epoch."""
        known = self.find(producer_id)
        return known is not None and known.first_offset >= 0 and known.epoch == epoch

    def is_idle_since(self, producer_id: int, offset: int) -> bool:
        """Whether the producer's last batch or marker ends at `offset`, and it has no open transaction."""
        known = self.find(producer_id)
        return known is not None and known.last_offset == offset and known.first_offset < 0

    def next_sequence(self, producer_id: int, epoch: int) -> int:
        """Return the sequence that continues the producer's batches in this epoch."""
        known = self.find(producer_id)
        return 0 if known is None else _next_sequence(known, epoch)

    def check(self, batches: Sequence[BatchInfo], base_offset: int, verified: int = -1, is_resend: bool = False, outage_number: int = 0) -> Verdict:
        """Check the batches of one request as if they were appended at `base_offset`. Changes nothing. `verified`: the producer whose coordinator has
        confirmed that this partition belongs to its transaction (KIP-890). `is_resend`: the producer owes no earlier batches (`resends.py`).

        Raises SequenceGapError if the first batch is ahead of its producer's state, unless it is a resend. The resend of an unknown producer may
        have any sequence, as in Kafka since 2.5. So may the resend of a producer whose id is below `outage_number`, because its last batches may be
        lost; but inside an open transaction, that is UNKNOWN_PRODUCER_ID, and the producer must abort (docs/adr/0157).

        Raises KafkaError: INVALID_PRODUCER_EPOCH for a fenced producer; OUT_OF_ORDER_SEQUENCE_NUMBER for another gap or a mix of retried and new
        batches; INVALID_TXN_STATE for a transactional batch without an open transaction, or a plain one inside.
        """
        changes: dict[int, ProducerEntry] = {}
        first: AppendedBatch | None = None
        repeated: AppendedBatch | None = None
        offset = base_offset
        for number, batch in enumerate(batches):
            producer_id = batch.producer_id
            if producer_id < 0:
                if repeated is not None:
                    raise _mixed(batch)
            else:
                known = changes.get(producer_id) or self.find(producer_id)
                last = last_sequence(batch.base_sequence, batch.record_count)
                original = _original(known, batch.base_sequence, last) if known is not None and known.epoch == batch.producer_epoch else None
                if original is not None and not changes and (repeated is not None or number == 0):
                    first = first or original
                    repeated = original
                    continue
                if original is not None or repeated is not None:
                    raise _mixed(batch)
                may_owe_earlier = number == 0 and not is_resend
                if known is not None:
                    may_have_lost = number == 0 and producer_id < outage_number
                    _check_sequence(known, batch, may_owe_earlier, may_have_lost)
                elif may_owe_earlier and batch.base_sequence > 0:
                    raise SequenceGapError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, _gap_text(batch, 0))
                elif CONDITIONAL_IDS <= producer_id < CONDITIONAL_IDS + offset:
                    raise KafkaError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, f"offset {producer_id - CONDITIONAL_IDS} is taken")
                transactional = batch.attributes & TRANSACTIONAL_BIT
                if transactional or (known is not None and known.first_offset >= 0):
                    _check_transaction(known, batch, producer_id == verified)
                appended = AppendedBatch(batch.base_sequence, last, offset, offset + batch.record_count - 1, batch.max_timestamp)
                changes[producer_id] = advance(known, batch.producer_epoch, appended, transactional)
            offset += batch.record_count
        return Verdict(changes, (first, repeated) if first is not None and repeated is not None else None)

    def check_marker(self, marker: Marker) -> None:
        """Raise KafkaError for a marker of a fenced producer (INVALID_PRODUCER_EPOCH) or coordinator (TRANSACTION_COORDINATOR_FENCED).

        Markers without a producer are refused: they end no transaction, and `apply` skips them.
        """
        if marker.producer_id < 0 or marker.producer_epoch < 0:
            text = f"a marker needs a producer; {marker.producer_id} with epoch {marker.producer_epoch} is none"
            raise KafkaError(ErrorCode.INVALID_PRODUCER_ID_MAPPING, text)
        known = self.find(marker.producer_id)
        if known is None:
            return
        if marker.producer_epoch < known.epoch:
            text = f"producer {marker.producer_id} has epoch {known.epoch}; the marker of epoch {marker.producer_epoch} is outdated"
            raise KafkaError(ErrorCode.INVALID_PRODUCER_EPOCH, text)
        if marker.coordinator_epoch < known.coordinator_epoch:
            text = f"a coordinator of epoch {known.coordinator_epoch} has already ended a transaction of producer {marker.producer_id} here; "
            raise KafkaError(ErrorCode.TRANSACTION_COORDINATOR_FENCED, text + f"epoch {marker.coordinator_epoch} is fenced")

    def check_prepared(self, producer_id: int, epoch: int, verified: bool) -> None:
        """Like `check`, for a transactional batch of a coordinator. It has no sequence, so only epoch and transaction are checked."""
        known = self.find(producer_id)
        if known is not None and epoch < known.epoch:
            raise KafkaError(ErrorCode.INVALID_PRODUCER_EPOCH, f"producer {producer_id} has epoch {known.epoch}; {epoch} is fenced")
        _check_open(known, producer_id, epoch, verified)

    def prepared_appended(self, batch: BatchInfo, base_offset: int) -> None:
        made = AppendedBatch(-1, -1, base_offset, base_offset + batch.record_count - 1, batch.max_timestamp)
        self.overlay[batch.producer_id] = advance(self.find(batch.producer_id), batch.producer_epoch, made, batch.attributes & TRANSACTIONAL_BIT)

    def appended(self, changes: dict[int, ProducerEntry]) -> None:
        self.overlay.update(changes)

    def marker_appended(self, marker: Marker, offset: int) -> None:
        self.overlay[marker.producer_id] = end_transaction(self.find(marker.producer_id), marker.producer_epoch, marker.coordinator_epoch, offset)

    def forget_appended(self) -> None:
        """Drop the overlay when leadership is lost. Appended batches are applied or truncated later."""
        self.overlay.clear()

    def rebuild_overlay(self, chunks: Iterable[Sequence[Buffer]]) -> None:
        """Rebuild the overlay from the payloads of data entries that are appended but not applied, in log order."""
        self.overlay.clear()
        for payload in chunks:
            markers: dict[int, MarkerEnd] | None = None
            for base_offset, _, attributes, delta, newest, producer_id, epoch, sequence in stored_batches(payload):
                if producer_id < 0:
                    continue
                known = self.find(producer_id)
                if attributes & CONTROL_BIT:
                    markers = markers_of(payload) if markers is None else markers
                    end = markers.get(base_offset)
                    if end is not None:
                        self.overlay[producer_id] = end_transaction(known, epoch, end.coordinator_epoch, base_offset)
                else:
                    last = (sequence + delta) & MAX_SEQUENCE if sequence >= 0 else -1
                    batch = AppendedBatch(sequence, last, base_offset, base_offset + delta, newest)
                    self.overlay[producer_id] = advance(known, epoch, batch, attributes & TRANSACTIONAL_BIT)

    def apply(
        self, producer_id: int, epoch: int, base_sequence: int, base_offset: int, last_offset: int, timestamp: int, transactional: int = 0
    ) -> None:
        last = (base_sequence + last_offset - base_offset) & MAX_SEQUENCE if base_sequence >= 0 else -1
        batch = AppendedBatch(base_sequence, last, base_offset, last_offset, timestamp)
        known = self.applied.get(producer_id)
        self.applied[producer_id] = advance(known, epoch, batch, transactional)
        if transactional and (known is None or known.first_offset < 0):
            self.transactions.opened(producer_id, base_offset)
        if known is None:
            self._maybe_forget()
        if self.overlay:
            self._shrink_overlay(producer_id, last_offset)

    def apply_marker(self, producer_id: int, epoch: int, end: MarkerEnd, offset: int, timestamp: int = -1) -> None:
        known = self.applied.get(producer_id)
        self.applied[producer_id] = end_transaction(known, epoch, end.coordinator_epoch, offset, timestamp)
        self.transactions.ended(producer_id, offset, end.commit)
        self._maybe_forget()
        if self.overlay:
            self._shrink_overlay(producer_id, offset)

    def _maybe_forget(self) -> None:
        """Clients choose their producer ids, so their number must be limited. This depends on the log only, and is the same on all replicas."""
        applied, opened = self.applied, self.transactions.open
        if len(applied) - len(opened) > PRODUCERS_MAX:
            closed = [(entry.last_offset, producer_id) for producer_id, entry in applied.items() if producer_id not in opened]
            closed.sort()
            for _, producer_id in closed[: len(closed) - PRODUCERS_MAX * 9 // 10]:
                del applied[producer_id]

    def _shrink_overlay(self, producer_id: int, applied_offset: int) -> None:
        ahead = self.overlay.get(producer_id)
        if ahead is not None and ahead.last_offset <= applied_offset:
            del self.overlay[producer_id]

    def expire(self, producer_ids: Iterable[int]) -> None:
        """Remove expired producers, except those with an open transaction: their entry has the transaction's start."""
        for producer_id in producer_ids:
            if producer_id not in self.transactions.open:
                self.applied.pop(producer_id, None)

    def restore(self, producers: dict[int, ProducerEntry], transactions: TransactionIndex) -> None:
        self.applied = producers
        self.transactions = transactions
        self.overlay.clear()


def _original(known: ProducerEntry, base_sequence: int, last: int) -> AppendedBatch | None:
    for batch in reversed(known.batches):
        if batch.base_sequence == base_sequence and batch.last_sequence == last:
            return batch
    return None


def _next_sequence(known: ProducerEntry, epoch: int) -> int:
    is_fresh = epoch > known.epoch or not known.batches
    return 0 if is_fresh else (known.batches[-1].last_sequence + 1) & MAX_SEQUENCE


def _check_sequence(known: ProducerEntry, batch: BatchInfo, may_owe_earlier: bool, may_have_lost: bool) -> None:
    if batch.producer_epoch < known.epoch:
        raise KafkaError(ErrorCode.INVALID_PRODUCER_EPOCH, f"producer {batch.producer_id} has epoch {known.epoch}; {batch.producer_epoch} is fenced")
    expected = _next_sequence(known, batch.producer_epoch)
    if batch.base_sequence == expected:
        return
    is_gap = is_ahead(batch.base_sequence, expected)
    if is_gap and may_owe_earlier:
        raise SequenceGapError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, _gap_text(batch, expected))
    if not (is_gap and may_have_lost):
        raise KafkaError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, _gap_text(batch, expected))
    if known.first_offset >= 0:
        raise KafkaError(ErrorCode.UNKNOWN_PRODUCER_ID, f"{_gap_text(batch, expected)}, so a part of its transaction is missing; abort it")


def _check_transaction(known: ProducerEntry | None, batch: BatchInfo, verified: bool) -> None:
    if not batch.attributes & TRANSACTIONAL_BIT:
        text = f"producer {batch.producer_id} has an open transaction on this partition; batches outside it are refused"
        raise KafkaError(ErrorCode.INVALID_TXN_STATE, text)
    _check_open(known, batch.producer_id, batch.producer_epoch, verified)


def _check_open(known: ProducerEntry | None, producer_id: int, epoch: int, verified: bool) -> None:
    if not verified and (known is None or known.first_offset < 0 or known.epoch != epoch):
        text = f"producer {producer_id} has no open transaction on this partition, and its coordinator has not confirmed one"
        raise KafkaError(ErrorCode.INVALID_TXN_STATE, text)


def _gap_text(batch: BatchInfo, expected: int) -> str:
    return f"producer {batch.producer_id} epoch {batch.producer_epoch} sent sequence {batch.base_sequence}, expected {expected}"


def _mixed(batch: BatchInfo) -> KafkaError:
    return KafkaError(
        ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, f"producer {batch.producer_id}: the request mixes retried and new batches; nothing was appended"
    )
