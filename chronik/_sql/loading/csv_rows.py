"""Finds the table in a CSV file: its header and rows. What looks like anything but one table is an error that names the line."""

from __future__ import annotations

import csv
import io
import re
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import chain, islice
from typing import NoReturn, TextIO

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.csv

from chronik._sql.errors import SqlError
from chronik._sql.loading.csv_dialect import EMPTY_TEXT, Dialect, Row, find_dialect
from chronik._sql.loading.csv_options import CsvOptions, Doubt
from chronik._sql.loading.text_files import open_text

HEAD_ROWS = 100
BLOCK_CHARS = 4 << 20
CELL_CHARS_MAX = 64 << 20
_SEPARATOR_LINE = re.compile(r'"?sep=(.)"?[,;\t]*\r?\n?', re.IGNORECASE)
_DATA = re.compile(r"[-+]?[\d.,]*\d|\d{1,4}[-./]\d\d?[-./]\d{1,4}([ T].*)?")
_TOTAL = re.compile(r"((grand|sub) ?)?(totals?|totale|totaal|sum|summe|somme|suma|gesamt\w*|ergebnis|итого|合计|合計|总计)\W*", re.IGNORECASE)
_ENCODING_ADVICE = "save it as CSV UTF-8, or name its encoding with the CSV option encoding=cp1252"
_VALUES = {"": None, EMPTY_TEXT: ""}

PlaceOf = Callable[[int], str]
"""File and line of a row of a batch."""


class CsvFile:
    """Reads the rows of one CSV file.

    The constructor reads the header. Empty rows, and columns without a name and values, are left out. Everything raises SqlError.
    `doubts` is complete when all batches are read.
    """

    def __init__(self, path: str, options: CsvOptions, note: Callable[[str], None]) -> None:
        self.path = path
        self._options = options
        self._note = note
        self.doubts: list[Doubt] = []
        self._skipped_lines = options.skip or 0
        with open_text(path, options.encoding, _ENCODING_ADVICE) as text:
            lines = list(islice(text, self._skipped_lines + HEAD_ROWS))
        declared = _SEPARATOR_LINE.fullmatch(lines[0]) if lines else None
        self._skipped_lines = max(self._skipped_lines, bool(declared))
        lines = lines[self._skipped_lines :]
        self.dialect: Dialect = find_dialect(path, lines, options, declared[1] if declared else None, note)
        with self._open(self._skipped_lines) as rest:
            rows = ((line, list(map(_trimmed, cells))) for line, cells in self.dialect.rows(path, rest, self._skipped_lines))
            head = list(islice(filter(_has_values, rows), HEAD_ROWS))
        if not head and not options.names:
            raise SqlError("failed", f"{path} has no header and no rows")
        self._header = list(options.names) or list(head[0][1])
        if not options.names:
            self._check_header(head)
        self._lines_before_data = self._skipped_lines if options.names else head[0][0]
        self._kept = [index for index, name in enumerate(self._header) if name]
        self.names = [self._header[index] for index in self._kept]
        for name, times in Counter(self.names).items():
            if times > 1:
                self._fail(
                    head[0][0] if head else 1,
                    f"two columns have the name {name}; rename one, or give all names with the CSV options names=a,b and skip=1",
                )

    def _check_header(self, head: list[Row]) -> None:
        line, _ = head[0]
        header = self._header
        used = {index for _, cells in head[1:] for index, cell in enumerate(cells) if cell}
        unnamed = sorted(index for index in used if index >= len(header) or not header[index])
        is_index = unnamed == [0] and all(cells[0].isdecimal() for _, cells in head[1:])
        widest = max(head, key=lambda row: sum(map(bool, row[1])))
        is_confirmed = self._options.skip is not None
        if is_index or (is_confirmed and unnamed and unnamed[-1] < len(header)):
            for index in unnamed:
                header[index] = f"column{index + 1}"
            self._note(f"{self.path}: columns without a name are called {', '.join(header[index] for index in unnamed)}")
        elif unnamed and (unnamed[0] < len(header) or len(head[1][1]) > len(header) or widest[0] <= line + 5):
            advice = f"If line {widest[0]} is the header, add the CSV option skip={widest[0] - 1}"
            if unnamed[-1] < len(header):
                advice += f"; if this line is, skip={line - 1}" * (widest[0] != line)
            else:
                advice += f"; if a value has a {self.dialect.delimiter!r}, put it in quotes"
            self._fail(line, f"column {unnamed[0] + 1} has values, but no name in this line, which may be a title. {advice}")
        if self._options.quote is None and all(re.fullmatch("'.*'", name) for name in header):
            self._fail(line, "the names are in single quotes. Say whether these enclose cells, with the CSV option quote=\\' or quote=none")
        if not is_confirmed and any(map(_DATA.fullmatch, header)):
            value = next(filter(_DATA.fullmatch, header))
            advice = f"Name the columns with the CSV option names=a,b, or confirm the header with skip={line - 1}"
            self._fail(line, f"this seems to be no header, because it has {value}. {advice}")

    @contextmanager
    def _open(self, skipped_lines: int) -> Iterator[TextIO]:
        with ExitStack() as stack:
            stack.callback(csv.field_size_limit, csv.field_size_limit(CELL_CHARS_MAX))
            text = stack.enter_context(open_text(self.path, self._options.encoding, _ENCODING_ADVICE))
            deque(islice(text, skipped_lines), 0)
            yield text

    def batches(self) -> Iterator[tuple[list[pa.Array], PlaceOf]]:
        """The cells of the rows, by column."""
        footer = self._options.footer or 0
        done = self._lines_before_data
        held: list[Row] = []
        last: Row | None = None
        empty = _EmptyRows()
        may_keep_quotes = self.dialect.delimiter == "\t" and self._options.quote is None
        with self._open(done) as text:
            while block := text.read(BLOCK_CHARS) + text.readline():
                if may_keep_quotes and '"' in block and re.search(r'(^|[\t\r\n])"', block):
                    self._note(f"{self.path}: the quotes around cells are removed; if they belong to the values, add the CSV option quote=none")
                    may_keep_quotes = False
                cells = None if footer else self._maybe_regular(block)
                numbers: Sequence[int]
                if cells is None:
                    lines = io.StringIO(block, newline="").readlines()
                    rows = _up_to(self.dialect.rows(self.path, chain(lines, text), done), done + len(lines))
                    done = rows[-1][0]
                    filled = list(filter(_has_values, rows))
                    if len(filled) < len(rows):
                        empty.add(row for row in rows if not _has_values(row) and (row[1] or len(self._header) == 1))
                    held += filled
                    ready = held[: max(len(held) - footer, 0)]
                    del held[: len(ready)]
                    cells = self._columns(ready)
                    numbers = [line for line, _ in ready]
                else:
                    numbers = range(done + 1, done + 1 + len(cells[0]))
                    done = numbers[-1]
                if numbers:
                    last = numbers[-1], [column[-1].as_py() or "" for column in cells]
                    yield cells, partial(self._place, numbers)
        if last is not None and self._options.footer is None and _is_total(last[1]):
            text_of_doubt = f"{self.path}, line {last[0]}: this seems to be a row of totals, which footer=1 leaves out"
            self.doubts.append(Doubt(text_of_doubt, "footer", ("1", "0")))
        if empty.count:
            self._note(f"{self.path}: rows without any value are left out: {empty.count}, the first in line {empty.first_line}")

    def _place(self, numbers: Sequence[int], row: int) -> str:
        return f"{self.path}, line {numbers[row]}"

    def _maybe_regular(self, block: str) -> list[pa.Array] | None:
        """The fast way for lines that are one plain row each. Arrow's parser would also accept wrong quotes, so a pattern checks those."""
        dialect = self.dialect
        if dialect.has_spaces or dialect.escape or not dialect.delimiter.isascii() or self._header != self.names:
            return None
        data = block.encode()
        if not dialect.has_only_proper_quotes(data):
            return None
        reading = pyarrow.csv.ReadOptions(use_threads=False, block_size=len(data) + 1, column_names=self.names)
        parsing = pyarrow.csv.ParseOptions(delimiter=dialect.delimiter, quote_char=dialect.quote or False, newlines_in_values=True)
        texts = dict.fromkeys(self.names, pa.string())
        as_text = pyarrow.csv.ConvertOptions(column_types=texts, null_values=[""], strings_can_be_null=True, quoted_strings_can_be_null=False)
        try:
            table = pyarrow.csv.read_csv(pa.py_buffer(data), reading, parsing, as_text)
        except pa.ArrowInvalid:
            return None
        may_be_no_data = pc.is_in(pc.utf8_trim_whitespace(table[0]), pa.array([None, "", self.names[0]]))
        line_count = data.count(b"\n") + (not data.endswith(b"\n"))
        is_regular = len(table) == line_count and not pc.any(may_be_no_data).as_py() and not block.startswith("\ufeff")
        return [column.combine_chunks() for column in table.columns] if is_regular else None

    def _columns(self, batch: list[Row]) -> list[pa.Array]:
        width = len(self._header)
        first = self._header[0]
        rows = [cells if len(cells) == width and cells[0] != first else self._irregular(line, cells) for line, cells in batch]
        cells = list(chain.from_iterable(rows))
        for index in set(range(width)) - set(self._kept):
            for (line, _), cell in zip(batch, cells[index::width], strict=True):
                if _trimmed(cell):
                    self._fail(line, f"column {index + 1} has the value {cell[:40]!r}, but no name in the header")
        values = list(map(_VALUES.get, cells, cells))
        return [pa.array(values[index::width], pa.string()) for index in self._kept]

    def _irregular(self, line: int, cells: list[str]) -> list[str]:
        width = len(self._header)
        if width > 1 and list(map(_trimmed, cells)) == self._header:
            self._fail(line, "the header is repeated here, as if two files were joined; remove this line")
        counts = f"this row has {len(cells)} values, but the header has {len(self.names)}"
        if _trimmed("".join(cells[width:])):
            self._fail(line, f"{counts}; a value may need quotes, or the file one of the CSV options delimiter, quote and escape")
        if len(cells) <= self._kept[-1] and not self._options.short_rows:
            advice = "The CSV option short_rows=null fills such rows, and footer=1 leaves out a note below the table"
            self._fail(line, f"{counts}, as if the file was cut off. {advice}")
        return (cells + [""] * width)[:width]

    def _fail(self, line: int, text: str) -> NoReturn:
        raise SqlError("failed", f"{self.path}, line {line}: {text}")


class _EmptyRows:
    """Counts the rows of a file that are left out. A blank line is a row only in a file with one column."""

    def __init__(self) -> None:
        self.count = 0
        self.first_line = 0

    def add(self, rows: Iterator[Row]) -> None:
        for line, _ in rows:
            self.count += 1
            self.first_line = self.first_line or line


def _trimmed(cell: str) -> str:
    return cell.replace(EMPTY_TEXT, "").strip()


def _is_total(cells: list[str]) -> bool:
    return _TOTAL.fullmatch(next(filter(None, map(str.strip, cells)), "")) is not None and len(cells) > 1


def _has_values(row: Row) -> bool:
    return bool("".join(row[1]).strip())


def _up_to(rows: Iterator[Row], line: int) -> list[Row]:
    """The last of them may end later, if a value has line breaks."""
    found = []
    for row in rows:
        found.append(row)
        if row[0] >= line:
            break
    return found
