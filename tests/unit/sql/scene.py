"""An export from a cluster in memory to a Delta table in a directory."""

import polars
from deltalake import DeltaTable

from chronik._sql.export.delta import Lake
from chronik._sql.export.rounds import Export
from chronik._sql.hints import parse_hints
from chronik._sql.link import Link
from tests.support.memory_source import MemorySource


class KilledError(BaseException):
    pass


class Scene:
    def __init__(self, folder):
        self.source = MemorySource()
        self.source.create("t", 2)
        self.path = str(folder / "table")
        self.warnings = []
        self.is_upsert = False

    def exporter(self, by_day=False, types=None, **options):
        self.lake = Lake(self.path, {}, "t", self.is_upsert, by_day)
        return Export(Link(self.source, 0.1), "t", self.lake, self.warnings.append, hints=parse_hints(types or {}), **options)

    def export(self, *values, **options):
        """With a new process, as it were."""
        if values:
            self.source.produce("t", *values)
        self.exporter(**options).catch_up()

    def rows(self, *names):
        frame = polars.read_delta(self.path).sort("_partition", "_offset")
        return frame.select(names).rows() if len(names) > 1 else frame[names[0]].to_list()

    def avro(self, fields, value):
        schema = {"type": "record", "name": "R", "fields": [{"name": name, "type": kind} for name, kind in fields.items()]}
        return self.source.codec.encode(value, self.source.register("t-value", "AVRO", schema))

    def types(self):
        return {field.name: field.type.to_json().strip('"') for field in DeltaTable(self.path).schema().fields}

    def rebuild(self, **options):
        self.exporter(**options).rebuild()
