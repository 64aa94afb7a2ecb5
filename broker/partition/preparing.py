"""Checks and corrects the records of a request before they are appended, as Kafka's LogValidator does for every batch.

Refuses malformed records, timestamps outside the topic's limits, and null keys in compacted topics. Corrects the largest timestamp in the header,
offset deltas and the codec. Done for topics that compact, recompress or limit age or size of records, and for batches with a doubtful header.
Where a topic validates schemas, a request with unknown schema ids also waits here for its verdict (`broker.partition.schemas`).

This costs a decompression and a step per record, which other batches avoid. Everything but a small uncompressed batch runs on a thread, so that the
loop is not blocked. A partition's requests stay in order. There is no timeout; the append afterwards fails if leadership was lost meanwhile.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial

from broker.partition.api import AppendResult, RecordProblem
from broker.partition.config import MAX_ENTRY_BYTES, TopicConfig
from broker.partition.context import PartitionContext
from broker.partition.schemas import Question
from broker.settings.schemas import SchemaRules
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.records.batch import ATTRIBUTES_POSITION, CODEC_MASK, HEADER, HEADER_BYTES, LOG_OVERHEAD_BYTES, BatchInfo, check_batches
from chronik._kafka.records.builder import rebuilt, renumbered
from chronik._kafka.records.compression import CompressionError, TooLargeError, compress, decompress
from chronik._kafka.records.contents import ANY_TIME, RECORDS_PER_STEP, scan_records
from chronik._kafka.records.record_scan import RecordScan
from chronik._kafka.records.schema_scan import SchemaScan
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

    __slots__ = (
        "_allowed",
        "_config",
        "_expand",
        "_left_bytes",
        "_max_batch_bytes",
        "_place",
        "records",
        "refusal",
        "rules",
        "schemas",
        "size",
        "then",
    )

    def __init__(self, records: memoryview, config: TopicConfig, place: str, context: PartitionContext, then: Then) -> None:
        """`place`: topic and partition, for messages."""
        self.records = records
        self.size = len(records)
        self.refusal: AppendResult | None = None
        self.then = then
        self.rules = config.schemas
        self.schemas: SchemaScan | None = None
        self._config = config
        self._place = place
        self._left_bytes = DECOMPRESSED_BYTES_MAX if config.compression_codec else MAX_ENTRY_BYTES
        now_ms = context.wall_time_ms()
        self._allowed = ANY_TIME if config.log_append_time else (now_ms - config.timestamp_before_max_ms, now_ms + config.timestamp_after_max_ms)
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
        parts: list[Buffer] = []
        changed = False
        problems: list[RecordProblem] = []
        before = 0
        untimely = False
        for batch in check_batches(self.records, self._config.max_message_bytes, MAX_ENTRY_BYTES):
            sent = self.records[batch.position : batch.position + batch.size]
            plain = bytes(self._expand(batch.codec, sent[HEADER_BYTES:], min(self._left_bytes, self._max_batch_bytes)))
            self._left_bytes = max(self._left_bytes - len(plain), 0)
            scan = scan_records(plain, batch.record_count, batch.base_timestamp, self._allowed, PROBLEMS_MAX)
            if batch.codec and scan.largest_bytes > self._config.max_record_bytes:
                limit = f"the topic's max.decompressed.message.bytes is {self._config.max_record_bytes}"
                raise KafkaError(ErrorCode.INVALID_RECORD, f"A record has {scan.largest_bytes} bytes, but {limit}; nothing was appended.")
            problems += self._problems(scan, before)
            untimely = untimely or bool(scan.untimely)
            if not problems:
                self._scan_schemas(plain, before, before + batch.record_count)
                parts.append(self._corrected(sent, batch, plain, scan))
                changed = changed or parts[-1] is not sent
            elif len(problems) >= PROBLEMS_MAX:
                break
            before += batch.record_count
            del plain, scan  # before the next batch is decompressed
        del problems[PROBLEMS_MAX:]
        if untimely:
            text = "Timestamps are outside the topic's message.timestamp.before.max.ms or message.timestamp.after.max.ms; nothing was appended."
            self.refusal = AppendResult(ErrorCode.INVALID_TIMESTAMP, message=text, problems=problems)
        elif problems:
            text = f"The topic is compacted and requires keys; {len(problems)} records have none, nothing was appended."
            self.refusal = AppendResult(ErrorCode.INVALID_RECORD, message=text, problems=problems)
        elif changed:
            self.records = memoryview(parts[0] if len(parts) == 1 else bytearray().join(parts))

    def _scan_schemas(self, plain: bytes, start: int, stop: int) -> None:
        if self.schemas is not None:
            position = 0
            for first in range(start, stop, RECORDS_PER_STEP):
                position = self.schemas.read(plain, position, first, min(first + RECORDS_PER_STEP, stop))

    def _problems(self, scan: RecordScan, before: int) -> list[RecordProblem]:
        """The refused records of a batch. `before`: the number of records in earlier batches of the request."""
        texts: dict[int, str] = {}
        if scan.untimely:
            texts = dict.fromkeys(scan.untimely, f"The timestamp is not between {max(self._allowed[0], 0)} and {self._allowed[1]}")
        if scan.null_keys and self._config.compacted:
            texts |= dict.fromkeys(scan.null_keys, f"Compacted topic cannot accept message without key in topic partition {self._place}")
        return [RecordProblem(before + place, texts[place]) for place in sorted(texts)]

    def _corrected(self, sent: memoryview, batch: BatchInfo, plain: bytes, scan: RecordScan) -> Buffer:
        """The batch as it is stored: `sent` itself if nothing has to change."""
        config = self._config
        codec = batch.codec if config.compression_codec < 0 else config.compression_codec
        if codec != batch.codec or not scan.in_order:
            body = compress(codec, plain if scan.in_order else renumbered(plain, batch.record_count), config.compression_level)
            return rebuilt(sent, codec, body, scan.max_timestamp)
        return sent if scan.max_timestamp == batch.max_timestamp else rebuilt(sent, codec, sent[HEADER_BYTES:], scan.max_timestamp)


class Preparer:
    """Prepares the requests of one partition in order. Loop thread only.

    Invariant: the first request of `waiting` is being prepared or answered. `then` is called once per request, in the order of `enter`.
    """

    __slots__ = ("_context", "_place", "_topic", "waiting")

    def __init__(self, context: PartitionContext, place: str) -> None:
        self._context = context
        self.waiting: list[Preparation] = []
        self.rename(place)

    def rename(self, place: str) -> None:
        self._place = place
        self._topic = place.rpartition("-")[0]

    def has_known_schemas(self, records: memoryview, rules: SchemaRules) -> bool:
        checks = self._context.schemas
        return checks is not None and checks.passes_at_once(self._topic, rules, records)

    def enter(self, records: memoryview, config: TopicConfig, then: Then) -> None:
        """Call `then` when the records are ready or refused. This happens at once if the work is small and no request is waiting."""
        one = Preparation(records, config, self._place, self._context, then)
        if not self.waiting and one.small and (one.rules is None or self.has_known_schemas(records, one.rules)):
            one.run()
            then(one.records, one.refusal)
            return
        self.waiting.append(one)
        self._context.pending_bytes_changed(one.size)  # counts as pending
        if len(self.waiting) == 1:
            self._start(one)

    def _start(self, one: Preparation) -> None:
        if one.rules is not None and self._context.schemas is not None:
            one.schemas = self._context.schemas.scan(self._topic, one.rules)
        self._context.run_on_thread(one, self._finished)

    def _finished(self, error: BaseException | None) -> None:
        one = self.waiting[0]
        if error is not None:
            log.error("%s: the records of a produce request could not be checked", self._place, exc_info=error)
            one.refusal = AppendResult(ErrorCode.UNKNOWN_SERVER_ERROR, message="the broker could not check the records; see its log")
        elif len(one.records) > one.size and self._context.overfull():
            one.refusal = AppendResult(ErrorCode.REQUEST_TIMED_OUT, message="too many decompressed records are waiting; nothing was appended")
        checks = self._context.schemas
        if one.refusal is None and checks is not None and one.rules is not None and one.schemas is not None and one.schemas.unknown:
            checks.check(Question(self._topic, one.rules, one.schemas.unknown), self._answer)
        else:
            self._answer(one.refusal)

    def _answer(self, refusal: AppendResult | None) -> None:
        one = self.waiting[0]
        try:
            one.then(one.records, refusal)
        finally:
            del self.waiting[0]
            self._context.pending_bytes_changed(-one.size)
            if self.waiting:
                self._start(self.waiting[0])
