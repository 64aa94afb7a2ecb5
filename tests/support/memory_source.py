"""A cluster and a schema registry in memory, as a `Source` of SQL. Schemas are parsed and encoded by the real registry's code."""

from __future__ import annotations

import json
from collections import defaultdict
from uuid import uuid4

import msgspec

from chronik._formats.schemas import Reference, Schema
from chronik._kafka.gaps import Retained, skips_offsets
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from chronik._sql.engine import Engine
from chronik._sql.errors import SqlError
from chronik._sql.source import Fetched, Piece, Range, Topic
from chronik._sql.window import Window
from gateway.registry import schema as stored
from gateway.registry.codec import Codec
from gateway.registry.errors import RegistryError
from gateway.registry.formats.parsing import Parser


class Partition:
    def __init__(self):
        self.start = 0
        self.end = 0
        self.intact = 0
        self.hidden = 0
        """Offsets behind `end`, which wait for a transaction."""
        self.batches = []
        """(next offset, bytes, records); aborted batches have neither."""

    def thin(self, end, kept):
        """Delete the batches below `end`, except those that begin at the offsets `kept`."""
        self.batches = [one for one in self.batches if one[0] > end or (one[2] and one[2][0].offset in kept)]
        self.intact = end

    def records(self):
        return [record for _, _, records in self.batches for record in records if record.offset >= self.start]


class Registry:
    """The source of a `Codec`."""

    def __init__(self):
        self.schemas = []
        self.subjects = defaultdict(list)
        self.parser = Parser(self.version)

    def by_id(self, schema_id):
        if not 1 <= schema_id <= len(self.schemas):
            raise RegistryError(40403, "no such schema")
        return self.schemas[schema_id - 1]

    def version(self, subject, version):
        return self.subjects[subject][version - 1]


class MemorySource:
    """`fetched`: the records that all fetches have returned."""

    def __init__(self):
        self.partitions = {}
        self.ids = {}
        self.registry = Registry()
        self.codec = Codec(self.registry)
        self.fetched = 0
        self._engine = None

    def create(self, topic, partitions=1):
        self.partitions[topic] = [Partition() for _ in range(partitions)]
        self.ids[topic] = uuid4().bytes

    def append(self, topic, records, partition=0, codec=0, aborted=False):
        """One batch. The offsets of `records` are ignored."""
        if topic not in self.partitions:
            self.create(topic)
        log = self.partitions[topic][partition]
        records = [record._replace(offset=log.end + index) for index, record in enumerate(records)]
        batch = bytes(build_batch(records, codec, base_offset=log.end))
        log.end += len(records)
        log.batches.append((log.end, b"", []) if aborted else (log.end, batch, records))

    def produce(self, topic, *values, key=None, timestamp=1000, headers=(), partition=0):
        """Values are bytes, None, or what `json.dumps` takes."""
        datas = [one if one is None or isinstance(one, bytes) else json.dumps(one).encode() for one in values]
        self.append(topic, [Record(0, timestamp, key, data, headers) for data in datas], partition)

    def register(self, subject, kind, text, references=()):
        """Returns the id."""
        text = text if isinstance(text, str) else json.dumps(text)
        found = tuple(stored.Reference(*one) for one in references)
        schema = stored.Schema(subject=subject, id=len(self.registry.schemas) + 1, schema_type=kind, schema=text, references=found)
        self.registry.schemas.append(schema)
        self.registry.subjects[subject].append(schema)
        return schema.id

    def engine(self, **window):
        engine = Engine(self, Window(**window), {"threads": 1}, patience_s=0.5)
        engine.connection.execute("set TimeZone = 'UTC'")
        return engine

    def rows(self, query, **window):
        """Also sets `warnings`."""
        engine = self._engine = self._engine or self.engine()  # a connection of DuckDB costs 50 ms
        engine.window = Window(**window)
        with engine.running():
            rows = engine.sql(query).fetchall()
        self.warnings = engine.warnings()
        return rows

    # Source

    def topics(self):
        return sorted(self.partitions)

    def describe(self, topic):
        if topic not in self.partitions:
            raise SqlError("not_found", "no such topic")
        return Topic(
            topic,
            self.ids[topic],
            tuple(Range(number, one.start, one.end, one.end + one.hidden, one.intact) for number, one in enumerate(self.partitions[topic])),
        )

    def offsets_at(self, topic, partitions, time_ms):
        logs = self.partitions[topic]
        return {number: next((one.offset for one in logs[number].records() if one.timestamp >= time_ms), -1) for number in partitions}

    def fetch(self, topic, topic_id, offsets, bytes_max):
        """Even and odd partitions have different leaders."""
        pieces = []
        for number, offset in offsets.items():
            log = self.partitions[topic][number]
            if number % 2 != next(iter(offsets)) % 2:
                continue
            if offset < log.start:
                raise SqlError("failed", "the records were deleted after the query began")
            data = b""
            start = offset
            for next_offset, batch, records in log.batches:
                if next_offset > offset and len(data) < bytes_max:
                    data += batch
                    offset = next_offset
                    self.fetched += len(records)
            left = Retained(log.start, max(log.start, log.intact)) if skips_offsets(data, start) else None
            pieces.append(Piece(number, offset, data, left))
        return msgspec.msgpack.decode(msgspec.msgpack.encode(Fetched(tuple(pieces))), type=Fetched)

    def schema(self, name):
        guids = {stored.guid_of(one): one for one in self.registry.schemas}
        found = guids.get(name) or next((one for one in self.registry.schemas if one.id == name), None)
        return found and self._served(found)

    def versions(self, subject):
        return list(range(1, len(self.registry.subjects[subject]) + 1))

    def version(self, subject, version):
        return self._served(self.registry.version(subject, version))

    def _served(self, schema):
        references = tuple(Reference(one.name, one.subject, one.version) for one in schema.references)
        return Schema(schema.schema_type, self.registry.parser.parse(schema).serialized(), references)
