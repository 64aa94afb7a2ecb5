"""How a CSV file writes its cells: the delimiter, quotes and escapes. Finds them in the first lines, and splits lines into cells. No I/O."""

from __future__ import annotations

import csv
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from chronik._sql.errors import SqlError
from chronik._sql.loading.csv_options import CsvOptions

DELIMITERS = ",;\t|"
EMPTY_TEXT = "\ud800"
"""Stands for a cell that is written as "", which Python's reader does not tell from an empty one. No decoded text has this character."""
_TSV = re.compile(r"\.tsv(\.gz|\.zst)?$", re.IGNORECASE)
_CONTROLS = {"n": "\n", "r": "\r", "t": "\t", "b": "\b", "f": "\f", "v": "\v"}

Row = tuple[int, list[str]]
"""The line on which it ends, and its cells."""


@dataclass(frozen=True, slots=True)
class Dialect:
    """`quote`, `escape`: empty if there is none. `has_spaces`: a space follows each delimiter."""

    delimiter: str
    quote: str
    escape: str
    has_spaces: bool

    def rows(self, path: str, lines: Iterable[str], before: int) -> Iterator[Row]:
        """Also the empty ones. `before`: the number of lines before these. Raises SqlError."""
        empty = 2 * self.quote
        delimiter = re.escape(self.delimiter)
        before_empty = re.compile(rf"(?:^|{delimiter}){' *' * self.has_spaces}(?={re.escape(empty)}(?:{delimiter}|[\r\n]|$))")
        marks = 0

        def marked() -> Iterator[str]:
            """A mark may also land inside a cell, from which it is removed again."""
            nonlocal marks
            for line in lines:
                if empty and empty in line:
                    line, count = before_empty.subn(rf"\g<0>{EMPTY_TEXT}", line)
                    marks += count
                yield line

        reader = self._reader(marked(), is_strict=True)
        try:
            for cells in reader:
                if marks:
                    cells = [EMPTY_TEXT if cell == EMPTY_TEXT + empty else cell.replace(EMPTY_TEXT, "") for cell in cells]
                    marks = 0
                yield before + reader.line_num, cells
        except csv.Error as error:
            advice = 'If the file writes \\" in a value, add the CSV option escape=\\; if its quotes are ordinary characters, quote=none'
            place = f"{path}, line {before + reader.line_num}"
            raise SqlError("failed", f"{place}: a quote is not closed, or text follows it ({error}). {advice}") from None

    def sampled_rows(self, lines: list[str]) -> list[list[str]]:
        """The rows with values, however wrong their quotes are."""
        try:
            return [cells for cells in self._reader(lines, is_strict=False) if "".join(cells).strip()]
        except csv.Error:
            return []

    def has_only_proper_quotes(self, data: bytes) -> bool:
        """Whether each quote encloses a cell, or is doubled inside one."""
        if not self.quote or self.quote.encode() not in data:
            return True
        quote = rf"\x{{{ord(self.quote):x}}}"
        ends = rf"\x{{{ord(self.delimiter):x}}}\r\n"
        cell = rf"({' *' * self.has_spaces}{quote}([^{quote}]|{quote}{quote})*{quote}|[^{quote}{ends}]*)"
        return not pc.match_substring_regex(pa.array([data]), rf"^{cell}([{ends}]{cell})*$").false_count

    def _reader(self, lines: Iterable[str], is_strict: bool) -> Any:
        return csv.reader(
            map(self._with_known_escapes, lines) if self.escape else lines,
            delimiter=self.delimiter,
            quotechar=self.quote or None,
            quoting=csv.QUOTE_MINIMAL if self.quote else csv.QUOTE_NONE,
            escapechar=self.escape or None,
            skipinitialspace=self.has_spaces,
            strict=is_strict,
        )

    def _with_known_escapes(self, line: str) -> str:
        """Python's reader drops an escape before any character. Here it stays, unless that character needs it.

        Files without quotes, as databases write them, also have \\n and \\t.
        """

        def known(found: re.Match[str]) -> str:
            if found[1] in (self.escape, self.quote, self.delimiter, "\r", "\n"):
                return found[0]
            return self.escape + (_CONTROLS[found[1]] if found[1] in _CONTROLS and not self.quote else found[0])

        return re.sub(f"{re.escape(self.escape)}(.)", known, line, flags=re.DOTALL) if self.escape in line else line


def find_dialect(path: str, lines: list[str], options: CsvOptions, declared: str | None, note: Callable[[str], None]) -> Dialect:
    """`lines`: the first, from the header on. `declared`: the delimiter that the file names. Raises SqlError."""
    first = next((line for line in lines if line.strip()), "")
    quote = '"' if options.quote is None else options.quote
    escape = "" if options.escape == quote else options.escape

    def with_delimiter(delimiter: str) -> Dialect:
        has_spaces = delimiter not in "\t " and first.count(delimiter) == first.count(f"{delimiter} ") > 0
        return Dialect(delimiter, quote, escape, has_spaces)

    given = options.delimiter or declared
    if given in (quote, escape):
        raise SqlError("query", f"the delimiter of {path} is {given}, which cannot also be its quote or escape")
    if given:
        return with_delimiter(given)
    is_tsv = _TSV.search(path) is not None
    if is_tsv and any("\t" in line for line in lines):
        return with_delimiter("\t")
    candidates = [with_delimiter(one) for one in DELIMITERS if one not in (quote, escape)]
    fitting = [one for one in candidates if _makes_a_table(one.sampled_rows(lines), options)]
    fitting = [one for one in fitting if one.has_only_proper_quotes("".join(lines).encode())] or fitting
    is_misnamed = is_tsv and len(fitting) == 1 and not fitting[0].has_spaces  # with spaces, it may be one column of phrases
    if is_misnamed:
        note(f"{path} has no tabs, so it is split at '{fitting[0].delimiter}'. If it has only one column, add the CSV option delimiter=tab")
        return fitting[0]
    possible = [with_delimiter("\t")] * is_tsv + fitting
    if len(possible) > 1:
        ways = " or ".join("delimiter=" + one.delimiter.replace("\t", "tab") for one in possible)
        raise SqlError("failed", f"{path} can be split into columns in more than one way. Name its delimiter with the CSV option {ways}")
    return possible[0] if possible else max(candidates, key=lambda one: _likelihood(lines, one))


def _makes_a_table(rows: list[list[str]], options: CsvOptions) -> bool:
    """Whether there are several columns, and the rows have them. The last row may be cut off, or be a note."""
    width = len(options.names) or max((index for index, cell in enumerate(rows[0] if rows else (), 1) if cell.strip()), default=0)
    checked = rows[: max(len(rows) - max(options.footer or 0, 1), 2)]
    return width > 1 and all((len(cells) >= width or options.short_rows) and not "".join(cells[width:]).strip() for cells in checked)


def _likelihood(lines: list[str], dialect: Dialect) -> tuple[float, int]:
    """How many rows agree on their number of cells, and that number. Decimal commas split rows, but not the header."""
    widths = list(map(len, dialect.sampled_rows(lines)))
    width, times = Counter(widths).most_common(1)[0] if widths else (1, 0)
    if len(widths) > 1 and widths[0] == 1 and all(re.fullmatch(r"\s*-?[\d.]+(,\d+)?\s*|\s*", line) for line in lines[1:]):
        return (1, 1) if dialect.delimiter == ";" else (0, 0)  # one column of numbers
    return (times + (widths[0] == width), width) if width > 1 else (max(widths[:1], default=1) > 1, 0)
