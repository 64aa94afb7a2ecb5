"""A load from files and from a cluster in memory."""

from decimal import Decimal
from pathlib import Path

import msgspec
import pyarrow as pa

from chronik._sql.loading.absent_fields import added_nulls
from chronik._sql.loading.encoding import Encoder
from chronik._sql.loading.files import Files
from chronik._sql.loading.inputs import input_of
from chronik._sql.loading.queries import Query
from chronik._sql.loading.surprises import changed_names, special_columns
from tests.support.memory_source import MemorySource

exact = msgspec.json.Decoder(float_hook=Decimal).decode


class Loader:
    """A load up to the encoded records. `said`: its warnings. `keys`, `values`: those of its records."""

    def __init__(self):
        self.source = MemorySource()

    def __call__(self, data, key=(), **options):
        return self._values(lambda files: input_of(data, files, key, may_copy=True), key, options)

    def csv(self, content, name="a.csv", key=(), **options):
        Path(name).write_bytes(content.encode())
        return self(name, key, **options)

    def query(self, text, /, key=(), **options):
        engine = self.source.engine()
        with engine.running():
            values = self._values(lambda files: Query(engine, files).rows(text, key, may_copy=True), key, options)
        self.said = "\n".join(filter(None, [self.said, *engine.warnings()]))
        return values

    def _values(self, read, key, options):
        notes = []
        with Files(options, notes.append, key=key) as files:
            rows = read(files)
            encoder = Encoder(rows.schema, key, None, None, rows.is_copy, rows.objects)
            notes += added_nulls(rows.objects, pa.struct(rows.schema))
            parts = [record for batch in rows.batches for record in encoder.encode(batch, 0).to_pylist()]
        self.said = "\n".join([*notes, *special_columns(rows.schema, rows.foreign, key), *changed_names(rows.schema, rows.renamed)])
        self.values = [one["value"] for one in parts]
        self.keys = [one["key"] for one in parts]
        return [exact(one["value"]) for one in parts]
