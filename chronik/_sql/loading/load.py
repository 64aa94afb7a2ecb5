"""A load: first all rows are encoded into a temporary file, and then they are sent. So a row that cannot be written leaves the topic unchanged."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from tempfile import SpooledTemporaryFile
from typing import Self

import pyarrow as pa
import pyarrow.compute as pc

from chronik._formats.framing import schema_name
from chronik._jobs.client.expiry import ExpiryGuard
from chronik._jobs.client.provisioning import ensure_topic, find_topic, request_topic
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.producing.options import ProducerOptions
from chronik._kafka.client.producing.producer import Producer
from chronik._sql import reading
from chronik._sql.decoding import split_by_schema
from chronik._sql.errors import SqlError, WriteError
from chronik._sql.kafka_source import KafkaSource
from chronik._sql.link import Link
from chronik._sql.loading.absent_fields import added_nulls
from chronik._sql.loading.encoding import Encoder
from chronik._sql.loading.inputs import Input
from chronik._sql.loading.packing import PARTS
from chronik._sql.loading.sending import Sending
from chronik._sql.loading.subjects import find_subject
from chronik._sql.loading.surprises import changed_names, check_fits_its_schema, special_columns
from chronik._sql.records import BatchError

CHUNK_BYTES = 4 << 20
CHUNK_ROWS_MAX = 32_768
MEMORY_BYTES = 32 << 20
"""A smaller load needs no file."""
RANGES_SHOWN = 8
PEEKED_OFFSETS = 20
NOTHING_STORED = "Nothing was stored"
RESTAMPING = "give them the present time, by leaving the column out: `select * exclude (_timestamp)`"

Progress = Callable[[int, int], None]
"""Takes the rows that are done, and their total, which is 0 while it is unknown."""


class Load:
    """Writes the rows of one table to a topic.

    A context manager: call `encode`, and then `send`. Everything raises SqlError. `subject`: that of the values, if they have one.
    """

    def __init__(self, source: KafkaSource, topic: str, patience_s: float) -> None:
        self.rows = 0
        self.has_created_topic = False
        self._source = source
        self._topic = topic
        self._patience_s = patience_s
        self._oldest_ms: list[int] = []  # of each chunk that has timestamps
        self._stack = ExitStack()
        with source.asking():
            self._exists = source.client.retry(lambda: find_topic(source.client, topic)) is not None
        self.subject = find_subject(source.registry, f"{topic}-value")
        self._spool = self._stack.enter_context(SpooledTemporaryFile(MEMORY_BYTES))  # noqa: SIM115

    @property
    def takes_json(self) -> bool:
        return self.subject is None or self.subject.is_json

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def encode(self, given: Input, key: Sequence[str], note: Callable[[str], None], progress: Progress) -> None:
        schema = given.schema
        has_key = bool(key) or "_key" in schema.names
        key_subject = find_subject(self._source.registry, f"{self._topic}-key") if has_key else None
        encoder = Encoder(schema, key, key_subject, self.subject, given.is_copy, given.objects, given.foreign)
        if self.subject is None and not given.is_copy:
            check_fits_its_schema(schema)
        if self._exists and self.subject is None and (given.is_copy or "_value" not in schema.names):
            self._check_needs_no_schema()
        nulls = added_nulls(given.objects, pa.struct(schema)) if self.takes_json else ()
        for text in (*special_columns(schema, given.foreign, key), *changed_names(schema, given.renamed), *nulls):
            note(text)
        with pa.ipc.new_stream(self._spool, PARTS) as writer:
            for rows in _chunks(given.batches):
                parts = encoder.encode(rows, self.rows)
                try:
                    writer.write_batch(parts)
                except OSError as error:
                    raise SqlError("failed", f"the records do not fit into the temporary directory ({error}); name another in TMPDIR") from None
                if parts["timestamp"].null_count < len(parts):
                    self._oldest_ms.append(pc.min(parts["timestamp"]).as_py())
                self.rows += len(rows)
                progress(self.rows, 0)
        if encoder.dropped_headers:
            names = ", ".join(sorted(encoder.dropped_headers))
            note(f"the new values do not inherit the headers {names}. To keep them, select map_from_entries(_headers) as _headers")

    def _check_needs_no_schema(self) -> None:
        """JSON among records with a schema would stop their consumers. A user who may only write cannot look."""
        link = Link(self._source, self._patience_s)
        try:
            topic = link.with_retries(self._source.describe, self._topic)
            spans = {one.partition: range(one.log_start_offset, one.last_stable_offset)[-PEEKED_OFFSETS:] for one in topic.ranges}
            filled = [partition for partition, span in spans.items() if span]
            peeked = {partition: spans[partition] for partition in filled[:1]}
            newest = next(reading.read(link, topic, peeked), None)
            ids = [] if newest is None else [one.schema_id for one in split_by_schema(newest, "value")]
        except BatchError:
            return
        except SqlError as error:
            if error.kind != "denied":
                raise
            return
        if ids and all(map(any, ids)):
            lacking = f"no registry with a subject {self._topic}-value is known; name the registry, or register the schema there"
            raise SqlError("no_registry", f"the records of {self._topic} name schema {schema_name(ids[0])}, but {lacking}")

    def send(self, progress: Progress) -> None:
        """Raises WriteError. After an interruption, that is the cause of the KeyboardInterrupt, whose note has its text."""
        client = self._source.client
        with self._source.asking():
            partitions = len(ensure_topic(client, self._topic, self._create).partitions)
        with Producer(client, options=ProducerOptions(self._patience_s, outlasts_outage=True)) as producer:
            sending = Sending(producer, self._topic, partitions)
            try:
                with self._source.asking():
                    self._check_retention(sending, partitions)
                    sending.send(self._encoded_chunks(), lambda done: progress(done, self.rows))
            except SqlError as error:
                raise self._failure(error, sending) from None
            except KeyboardInterrupt as interruption:
                failure = self._failure(SqlError("stopped", "the load was stopped"), sending)
                interruption.add_note(failure.text)
                raise interruption from failure

    def _encoded_chunks(self) -> Iterable[pa.RecordBatch]:
        self._spool.seek(0)
        chunks: Iterable[pa.RecordBatch] = pa.ipc.open_stream(self._spool)
        return chunks

    def _check_retention(self, sending: Sending, partitions: int) -> None:
        guard = ExpiryGuard(self._source.client, self._topic, partitions, RESTAMPING)
        if self._oldest_ms and guard.follows(min(self._oldest_ms)):
            for partition, packed in sending.preview(self._encoded_chunks()):
                guard.add(partition, packed.timestamp, len(packed.value or b""))
            guard.check()

    def _create(self, client: Client, topic: str) -> None:
        request_topic(client, topic, -1, {})
        self.has_created_topic = True

    def _failure(self, error: SqlError, sending: Sending) -> WriteError:
        stored, unknown = sending.account()
        sentences = [error.text]
        if stored:
            sentences.append(f"Of {self.rows} rows, {sum(map(len, stored))} are stored: {_listed(stored)}")
        if unknown:
            sentences.append(f"{sum(map(len, unknown))} rows got no answer, and may be stored: {_listed(unknown)}")
        sentences.append("No other row is stored" if stored or unknown else NOTHING_STORED)
        return WriteError(error.kind, ". ".join(sentences), stored, unknown)


def _listed(ranges: list[range]) -> str:
    """Counted from 1."""
    texts = [f"{one.start + 1} to {one.stop}" if len(one) > 1 else str(one.stop) for one in ranges[:RANGES_SHOWN]]
    more = sum(map(len, ranges[RANGES_SHOWN:]))
    return f"rows {', '.join(texts)}" + (f", and {more} more up to row {ranges[-1].stop}" if more else "")


def _chunks(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    """Each chunk costs a round trip, so small batches are joined."""
    waiting: list[pa.RecordBatch] = []
    rows = 0
    size_bytes = 0
    for batch in filter(len, batches):
        row_bytes = batch.nbytes // len(batch) + 1
        step = min(CHUNK_BYTES // row_bytes + 1, CHUNK_ROWS_MAX)
        for start in range(0, len(batch), step):
            waiting.append(batch.slice(start, step))
            rows += len(waiting[-1])
            size_bytes += row_bytes * len(waiting[-1])
            if 2 * rows >= CHUNK_ROWS_MAX or 2 * size_bytes >= CHUNK_BYTES:
                yield from _joined(waiting)
                waiting = []
                rows = 0
                size_bytes = 0
    yield from _joined(waiting)


def _joined(batches: list[pa.RecordBatch]) -> list[pa.RecordBatch]:
    return batches if len(batches) < 2 else [pa.concat_batches(batches)]
