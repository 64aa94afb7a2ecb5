"""Reads CSV files as one table: first all cells as text, then each column with the type that all its values have."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import pyarrow as pa

from chronik._sql.errors import SqlError
from chronik._sql.loading.csv_columns import CsvColumn
from chronik._sql.loading.csv_options import CsvOptions, refusal
from chronik._sql.loading.csv_rows import CsvFile
from chronik._sql.loading.reading import Part, Reading, Rows, names_of


def csv_rows(paths: Sequence[str], options: CsvOptions, reading: Reading) -> Rows:
    """Raises one SqlError for all that is doubtful in the columns."""
    files = [CsvFile(path, options, reading.note) for path in paths]
    names = names_of({file.path: file.names for file in files}, reading.note)
    for name in options.text - {*names, "*"}:
        raise SqlError("query", f"the option text names {name}, but the columns of {paths[0]} are {', '.join(names)}")
    delimiters = {file.dialect.delimiter for file in files}
    columns = [CsvColumn(name, options, delimiters, is_key=name in reading.key) for name in names]
    origins: list[str] = []

    def checked() -> Iterator[pa.RecordBatch]:
        rows = 0
        for file in files:
            for cells, place_of in file.batches():
                given = dict(zip(file.names, cells, strict=True))
                nothing = pa.nulls(len(cells[0]), pa.string())
                origins.append(file.path)
                yield pa.record_batch([column.add(given.get(column.name, nothing), place_of) for column in columns], names)
                rows += len(nothing)
                reading.progress(rows)

    texts = reading.store(pa.schema(dict.fromkeys(names, pa.string())), checked())
    notes: list[str] = []
    schema = pa.schema({column.name: column.decide(texts[column.name], notes.append) for column in columns})
    doubts = [doubt for column in columns for doubt in column.doubts] + [doubt for file in files for doubt in file.doubts]
    if doubts:
        raise refusal(doubts, options)
    quoted = [column.name for column in columns if column.has_empty_texts]
    if quoted and not any(column.has_empty_cells for column in columns):
        notes.append(f'"" is stored as an empty text in {", ".join(quoted)}; if it stands for no value, add the CSV option null=')
    for text in notes:
        reading.note(text)

    def converted() -> Iterator[Part]:
        for path, batch in zip(origins, texts.to_batches(), strict=True):
            yield Part(path, pa.record_batch([column.convert(batch[column.name]) for column in columns], schema=schema))

    return Rows(schema, converted())
