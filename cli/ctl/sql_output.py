"""The rows of a query as a table, CSV or JSON lines. DuckDB makes the text of each value, so that no digit passes through a Python float."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Any, TextIO

from duckdb import DuckDBPyRelation
from rich.cells import cell_len

from chronik._base.terminal import JSON, LINES, ONE_LINE, shown
from chronik._sql.json_text import NUMBERS, distinct_names, json_object, json_text

ROWS_PER_STEP = 2048
"""The first step determines the widths of a table."""
PADDED_WIDTH_MAX = 80
NULL = "NULL"


def result_text(relation: DuckDBPyRelation, output_format: str, stream: TextIO, has_heading: bool) -> Iterator[str]:
    """Yield whole lines for `stream`. `has_heading`: also without rows."""
    if output_format == "json":
        names = distinct_names(relation.columns)
        fields = [(name, json_text(f"#{number}", kind)) for number, (name, kind) in enumerate(zip(names, relation.types, strict=True), 1)]
        yield from (_lines(step[0], stream, JSON) for step in _steps(relation, [json_object(fields)]))
        return
    texts = [f"#{number}::varchar" for number in range(1, len(relation.columns) + 1)]
    steps = _steps(relation, [f"concat_ws(',', {', '.join(map(_csv, texts))})"] if output_format == "csv" else texts)
    first = next(steps, None)
    if first is None and not has_heading:
        return
    if output_format == "csv":
        yield _lines([",".join(map(_csv_name, relation.columns))], stream, LINES)
        yield from (_lines(step[0], stream, LINES) for step in chain([first] if first else [], steps))
    else:
        yield from _table(relation, first or [[] for _ in texts], steps)


def plan_text(relation: DuckDBPyRelation, stream: TextIO) -> str:
    """The result of EXPLAIN, which is a drawing."""
    return _lines([row[-1] for row in relation.fetchall()], stream, LINES)


def _steps(relation: DuckDBPyRelation, expressions: Sequence[str]) -> Iterator[list[list[Any]]]:
    """Yield the values of some rows, by column."""
    named = ", ".join(f"{one} as text_{number}" for number, one in enumerate(expressions))
    with relation.project(named).to_arrow_reader(ROWS_PER_STEP) as reader:
        yield from ([column.to_pylist() for column in batch.columns] for batch in reader if batch.num_rows)


def _lines(lines: Sequence[str], stream: TextIO, escapes: dict[int, str]) -> str:
    return shown("\n".join(lines), stream, escapes) + "\n"


# -- table --------------------------------------------------------------------------------------------------------


def _table(relation: DuckDBPyRelation, first: list[list[str | None]], rest: Iterator[list[list[str | None]]]) -> Iterator[str]:
    """A value is never cut: a longer one shifts the rest of its line."""
    first = [[name, *column] for name, column in zip(relation.columns, first, strict=True)]
    widths = [min(max(cell_len(_cell(one)) for one in column), PADDED_WIDTH_MAX) for column in first]
    are_numbers = [kind.id in NUMBERS for kind in relation.types]
    for step in chain([first], rest):
        padded = [_padded(*column) for column in zip(step, widths, are_numbers, strict=True)]
        padded[-1] = padded[-1] if are_numbers[-1] else list(map(_cell, step[-1]))
        yield "".join("  ".join(row) + "\n" for row in zip(*padded, strict=True))


def _cell(value: str | None) -> str:
    if value is None:
        return NULL
    return value if value.isprintable() else value.translate(ONE_LINE)


def _padded(values: list[str | None], width: int, is_number: bool) -> list[str]:
    cells = map(_cell, values)
    return [one.rjust(width) for one in cells] if is_number else [one + " " * (width - cell_len(one)) for one in cells]


# -- CSV ----------------------------------------------------------------------------------------------------------


def _csv(text: str) -> str:
    """SQL for a field of RFC 4180. NULL is empty, and the empty text has quotes."""
    quoted = f"""'"' || replace({text}, '"', '""') || '"'"""
    return f"""coalesce(case when regexp_matches({text}, '^$|[",\\r\\n]') then {quoted} else {text} end, '')"""


def _csv_name(name: str) -> str:
    return '"' + name.replace('"', '""') + '"' if any(one in name for one in '",\r\n') else name
