"""Work on the records of a request before they are appended, for topics that need it: reject null keys in compacted topics, and recompress.

This costs a decompression or a step per record, which other topics avoid. Everything but a small uncompressed batch runs on a thread, so that the
loop is not blocked. A partition's requests stay in order. There is no timeout; the append afterwards fails if leadership was lost meanwhile.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import partial

from broker.errors import ErrorCode, KafkaError
from broker.partition.api import AppendResult, RecordProblem
from broker.partition.config import MAX_ENTRY_BYTES, TopicConfig
from broker.partition.context import PartitionContext
from broker.records.batch import ATTRIBUTES_POSITION, CODEC_MASK, HEADER, HEADER_BYTES, LOG_OVERHEAD_BYTES, BatchInfo, check_batches
from broker.records.builder import recompress
from broker.records.compression import CompressionError, TooLargeError, decompress
from broker.records.keys import find_null_keys
from wal.entry import Buffer

log = logging.getLogger("chronik_server")

SMALL_BYTES = 16 * 1024
"""Uncompressed batches up to this size are checked on the loop, in less than a millisecond."""
PROBLEMS_MAX = 1_000
"""Limit of the records listed in one response. A request may contain a hundred thousand null keys."""
DECOMPRESSED_BYTES_MAX = 256 * 1024 * 1024
"""Limit for all batches of a request for one partition."""

Then = Callable[[memoryview, AppendResult | None], None]
"""Called with the prepared records, or with the error."""


class Preparation:
    """The work for one request. `run` may be called on any thread."""

    __slots__ = ("_config", "_expand", "_max_batch_bytes", "_place", "records", "refusal", "size", "then")

    def __init__(self, records: memoryview, config: TopicConfig, place: str, context: PartitionContext, then: Then) -> None:
        """`place`: topic and partition, for messages."""
        self.records = records
        self.size = len(records)
        self.refusal: AppendResult | None = None
        self.then = then
        self._config = config
        self._place = place
        self._max_batch_bytes = context.max_decompressed_bytes
        self._expand: Callable[[int, Buffer, int], Buffer] = decompress
        if context.expansion is not None:
            self._expand = partial(context.expansion.decompress, context.clock.now_ms())

    @property
    def small(self) -> bool:
        """Whether this is one small, uncompressed batch."""
        records = self.records
        size = len(records)
        if not HEADER_BYTES <= size <= SMALL_BYTES or records[ATTRIBUTES_POSITION + 1] & CODEC_MASK:
            return False
        return int(HEADER.unpack_from(records)[1]) + LOG_OVERHEAD_BYTES == size

    def run(self) -> None:
        try:
            self._prepare()
        except KafkaError as error:
            self.refusal = AppendResult(error.code, message=error.message)
        except TooLargeError as too_large:  # clients may split the batch and retry
            self.refusal = AppendResult(ErrorCode.MESSAGE_TOO_LARGE, message=str(too_large))
        except CompressionError as undecodable:
            self.refusal = AppendResult(ErrorCode.INVALID_RECORD, message=str(undecodable))

    def _prepare(self) -> None:
        config = self._config
        batches = check_batches(self.records, config.max_message_bytes, MAX_ENTRY_BYTES)
        if config.compacted:
            problems = self._without_key(batches)
            if problems:
                text = f"The topic is compacted and requires keys; {len(problems)} records have none, nothing was appended."
                self.refusal = AppendResult(ErrorCode.INVALID_RECORD, message=text, problems=problems)
                return
        codec = config.compression_codec
        if codec >= 0 and any(batch.codec != codec for batch in batches):
            most = DECOMPRESSED_BYTES_MAX if codec else MAX_ENTRY_BYTES
            self.records, _ = recompress(self.records, batches, codec, self._max_batch_bytes, most, config.compression_level, self._expand)

    def _without_key(self, batches: Sequence[BatchInfo]) -> list[RecordProblem]:
        text = f"Compacted topic cannot accept message without key in topic partition {self._place}"
        problems: list[RecordProblem] = []
        before = 0
        left = DECOMPRESSED_BYTES_MAX
        for batch in batches:
            start = batch.position + HEADER_BYTES
            plain = self._expand(batch.codec, self.records[start : batch.position + batch.size], min(left, self._max_batch_bytes))
            left -= len(plain)
            places = find_null_keys(bytes(plain), batch.record_count, PROBLEMS_MAX - len(problems))
            del plain  # before the next batch is decompressed
            problems += [RecordProblem(before + place, text) for place in places]
            if len(problems) >= PROBLEMS_MAX:
                break
            before += batch.record_count
        return problems


class Preparer:
    """Prepares the requests of one partition in order. Loop thread only.

    Invariant: the first request of `waiting` is being prepared or answered. `then` is called once per request, in the order of `enter`.
    """

    __slots__ = ("_context", "_place", "waiting")

    def __init__(self, context: PartitionContext, place: str) -> None:
        self._context = context
        self._place = place
        self.waiting: list[Preparation] = []

    def enter(self, records: memoryview, config: TopicConfig, then: Then) -> None:
        """Call `then` when the records are ready or refused. This happens at once if the work is small and no request is waiting."""
        one = Preparation(records, config, self._place, self._context, then)
        if not self.waiting and one.small:
            one.run()
            then(one.records, one.refusal)
            return
        self.waiting.append(one)
        self._context.pending_bytes_changed(one.size)  # counts as pending
        if len(self.waiting) == 1:
            self._context.run_on_thread(one, self._finished)

    def _finished(self, error: BaseException | None) -> None:
        one = self.waiting[0]
        if error is not None:
            log.error("%s: the records of a produce request could not be checked", self._place, exc_info=error)
            one.refusal = AppendResult(ErrorCode.UNKNOWN_SERVER_ERROR, message="the broker could not check the records; see its log")
        elif len(one.records) > one.size and self._context.overfull():
            one.refusal = AppendResult(ErrorCode.REQUEST_TIMED_OUT, message="too many decompressed records are waiting; nothing was appended")
        try:
            one.then(one.records, one.refusal)
        finally:
            del self.waiting[0]
            self._context.pending_bytes_changed(-one.size)
            if self.waiting:
                self._context.run_on_thread(self.waiting[0], self._finished)
