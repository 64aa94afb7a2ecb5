"""Formats of a partition's state and commands: msgpack arrays, version first. Every later version must read them.

State 2: [version, high_watermark, log_start_offset, max_timestamp, max_timestamp_offset, [[producer_id, epoch, [batch, …], last_offset, first_offset,
coordinator_epoch], …], aborted], batch = [base_sequence, last_sequence, base_offset, last_offset, timestamp], aborted = rows of four little-endian
i64 (producer id, first offset, last offset, last stable offset). Producers are in the order of their first batch in the log, so that equal states
have equal bytes on all replicas. State 1, without transactions, lacks `aborted` and the last three fields of a producer.
In the state that begins a segment, `aborted` may be empty: a log that begins there has no record of those transactions.
Two fields may follow, which version 0.1.0 skips: `timestamp` at the end of a producer, and `survey_end_offset` at the end of the state (see
`broker.partition.survey`; if it is missing, the high watermark). Each replica resets the latter by itself, so it may differ between them.
Then `shares` may follow, the bytes of `broker.partition.shares.ShareLog.capture`, and then the `CopyState` of a mirrored partition.
Command 1: [version, type, …]. Type 1 = log start: offset. Type 2 = expiry of producers: their ids. Type 3: `ShareCommand`. Type 4: `CopyState`.
Type 5: `TierState`, which also ends the state of a tiered partition. Type 6: `Kept`, which follows it in the state of a thinned one.

To change a format, add a version, keep reading the old ones, and write the old one until every node of a cluster can read the new one.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from broker.partition.copy_state import NOT_COPIED, CopyState
from broker.partition.kept import ALL_KEPT, Kept
from broker.partition.producer_entry import AppendedBatch, ProducerEntry
from broker.partition.shares import ShareCommand, decode_share_command, encode_share_command
from broker.partition.tier_state import NOT_TIERED, TierState
from broker.partition.transactions import AbortedIndex, TransactionIndex
from chronik._base.errors import DamageError, check
from wal.entry import Buffer

STATE_VERSION = 2
COMMAND_VERSION = 1
_LOG_START = 1
_EXPIRE = 2
_COPY = 4
_TIER = 5
_KEPT = 6
_ABORTED_FIELD = 6


class PartitionState(NamedTuple):
    """The state after applying the log. `max_timestamp_offset`: base offset of the first batch with the largest timestamp."""

    high_watermark: int
    log_start_offset: int
    max_timestamp: int
    max_timestamp_offset: int
    producers: dict[int, ProducerEntry]
    transactions: TransactionIndex
    survey_end_offset: int = 0
    shares: bytes = b""
    copy: CopyState = NOT_COPIED
    tier: TierState = NOT_TIERED
    kept: Kept = ALL_KEPT


class LogStart(NamedTuple):
    """Records below `offset` are deleted (DeleteRecords, retention)."""

    offset: int


class ExpireProducers(NamedTuple):
    """These producers were unused for producer.id.expiration.ms."""

    producer_ids: tuple[int, ...]


Command = LogStart | ExpireProducers | ShareCommand | CopyState | TierState | Kept

_encoder = msgspec.msgpack.Encoder()


class _StoredProducer(msgspec.Struct, frozen=True, array_like=True):
    producer_id: int
    epoch: int
    batches: list[AppendedBatch]
    last_offset: int = -1
    first_offset: int = -1
    coordinator_epoch: int = -1
    timestamp: int = -1

    def entry(self) -> ProducerEntry:
        last_offset = self.last_offset if self.last_offset >= 0 or not self.batches else self.batches[-1].last_offset
        return ProducerEntry(self.epoch, tuple(self.batches), last_offset, self.first_offset, self.coordinator_epoch, self.timestamp)


class _StoredState(msgspec.Struct, frozen=True, array_like=True):
    version: int
    high_watermark: int
    log_start_offset: int
    max_timestamp: int
    max_timestamp_offset: int
    producers: list[_StoredProducer]
    aborted: bytes = b""
    survey_end_offset: int = -1
    shares: bytes = b""
    copy: CopyState = NOT_COPIED
    tier: TierState = NOT_TIERED
    kept: Kept = ALL_KEPT


_state_decoder = msgspec.msgpack.Decoder(_StoredState)
_command_decoder = msgspec.msgpack.Decoder(tuple[int, int, int | list[int]])
_copy_decoder = msgspec.msgpack.Decoder(CopyState)
_COPY_PREFIX = bytes((0x93, COMMAND_VERSION, _COPY))
_tier_decoder = msgspec.msgpack.Decoder(TierState)
_TIER_PREFIX = bytes((0x93, COMMAND_VERSION, _TIER))
_kept_decoder = msgspec.msgpack.Decoder(Kept)
_KEPT_PREFIX = bytes((0x93, COMMAND_VERSION, _KEPT))


class StateEncoder:
    """Encodes successive states. Keeps the bytes of unchanged producers, so that a checkpoint costs only what has changed."""

    __slots__ = ("_known",)

    def __init__(self) -> None:
        self._known: dict[int, tuple[ProducerEntry, msgspec.Raw]] = {}

    def encode(self, state: PartitionState) -> bytes:
        known: dict[int, tuple[ProducerEntry, msgspec.Raw]] = {}
        for producer_id, entry in state.producers.items():
            found = self._known.get(producer_id)
            if found is None or found[0] is not entry:
                found = (entry, msgspec.Raw(_encoder.encode((producer_id, *msgspec.structs.astuple(entry)))))
            known[producer_id] = found
        self._known = known
        producers = [raw for _, raw in known.values()]
        optional: tuple[object, ...] = (state.shares,) if state.shares else ()
        if state.copy != NOT_COPIED:
            optional = (state.shares, state.copy)
        if state.tier.version:
            optional = (state.shares, state.copy, state.tier)
        if state.kept.version:
            optional = (state.shares, state.copy, state.tier, state.kept)
        return _encoder.encode((STATE_VERSION, *state[:4], producers, state.transactions.aborted.encode(), state.survey_end_offset, *optional))


def decode_state(data: bytes) -> PartitionState:
    """Raises DamageError if this version cannot decode `data`."""
    try:
        stored = _state_decoder.decode(data)
    except msgspec.MsgspecError as cause:
        raise DamageError(f"the state of a partition cannot be decoded: {cause}") from cause
    if not 1 <= stored.version <= STATE_VERSION:
        raise DamageError(f"the state of a partition has version {stored.version}; this program supports up to {STATE_VERSION}, start a newer one")
    table = {producer.producer_id: producer.entry() for producer in stored.producers}
    opened = ((producer_id, entry.first_offset) for producer_id, entry in table.items() if entry.first_offset >= 0)
    transactions = TransactionIndex(opened, AbortedIndex.decode(stored.aborted))
    survey_end = stored.survey_end_offset if stored.survey_end_offset >= 0 else stored.high_watermark
    return PartitionState(
        stored.high_watermark,
        stored.log_start_offset,
        stored.max_timestamp,
        stored.max_timestamp_offset,
        table,
        transactions,
        survey_end,
        stored.shares,
        stored.copy,
        stored.tier,
        stored.kept,
    )


def without_aborted(own: bytes) -> bytes:
    """Return a partition's own stored state without its aborted transactions. Raises DamageError."""
    try:
        fields = msgspec.msgpack.decode(own, type=list[msgspec.Raw])
    except msgspec.MsgspecError as cause:
        raise DamageError(f"the state of a partition cannot be decoded: {cause}") from cause
    return _encoder.encode([b"" if place == _ABORTED_FIELD else field for place, field in enumerate(fields)])


def encode_command(command: Command) -> bytes:
    if isinstance(command, ShareCommand):
        return encode_share_command(command)
    if isinstance(command, Kept):
        return _encoder.encode((COMMAND_VERSION, _KEPT, command))
    if isinstance(command, TierState):
        return _encoder.encode((COMMAND_VERSION, _TIER, command))
    if isinstance(command, CopyState):
        return _encoder.encode((COMMAND_VERSION, _COPY, command))
    if isinstance(command, LogStart):
        return _encoder.encode((COMMAND_VERSION, _LOG_START, command.offset))
    return _encoder.encode((COMMAND_VERSION, _EXPIRE, command.producer_ids))


def decode_kept(command: Buffer) -> Kept | None:
    """None for a command of another type."""
    return _kept_decoder.decode(command[len(_KEPT_PREFIX) :]) if command[: len(_KEPT_PREFIX)] == _KEPT_PREFIX else None


def decode_command(data: bytes) -> Command:
    """Raises InvariantError for an unknown command: replicas that skip it would differ."""
    if (shares := decode_share_command(data)) is not None:
        return shares
    try:
        if (kept := decode_kept(data)) is not None:
            return kept
        if data.startswith(_TIER_PREFIX):
            return _tier_decoder.decode(data[len(_TIER_PREFIX) :])
        if data.startswith(_COPY_PREFIX):
            return _copy_decoder.decode(data[len(_COPY_PREFIX) :])
        version, kind, argument = _command_decoder.decode(data)
    except msgspec.MsgspecError as cause:
        raise DamageError(f"a command of a partition cannot be decoded: {cause}") from cause
    check(version == COMMAND_VERSION, f"command version {version} is unknown; start a newer version of this program")
    if kind == _LOG_START and isinstance(argument, int):
        return LogStart(argument)
    check(kind == _EXPIRE and isinstance(argument, list), f"command type {kind} is unknown; start a newer version of this program")
    ids: Sequence[int] = argument if isinstance(argument, list) else ()
    return ExpireProducers(tuple(ids))


def empty_state() -> PartitionState:
    return PartitionState(0, 0, -1, -1, {}, TransactionIndex())
