"""Decides the type of a column of a CSV file from all its values, and converts them. No I/O.

A column becomes numbers or booleans only if every value is one, and in one way only. Anything else stays the text that it is: dates, and ids with
leading zeros or more than 18 digits. Where the file does not say enough, it is an error that names a line, its value, and the option that settles it.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable
from decimal import Decimal
from typing import NoReturn

import pyarrow as pa
import pyarrow.compute as pc

from chronik._sql.errors import SqlError
from chronik._sql.json_values import is_double
from chronik._sql.loading.csv_options import CsvOptions
from chronik._sql.loading.csv_rows import PlaceOf
from chronik._sql.types import DIGITS_MAX

WORDS_MIN = 1000
"""A column that begins with so many words, and little else, is text."""
_WHOLE = "(0|[1-9][0-9]*)"
_SPACE = "[ '’\u00a0\u202f\u2009]"
_GROUPED = "[1-9][0-9]{0,2}(%s[0-9]{3})+"
_KINDS = {
    "integer": "0|-?[1-9][0-9]{0,17}",
    "id": "[-+]?[0-9]+",
    "point or thousands": r"-?[1-9][0-9]{0,2}\.[0-9]{3}",
    "point": rf"-?{_WHOLE}?\.[0-9]+",
    "comma or thousands": "-?[1-9][0-9]{0,2},[0-9]{3}",
    "comma": f"-?{_WHOLE},[0-9]+",
    "grouped point": rf"-?({_GROUPED % ','}|{_GROUPED % _SPACE}|[1-9][0-9]?(,[0-9]{{2}})+,[0-9]{{3}})\.[0-9]+",
    "grouped comma": f"-?({_GROUPED % '[.]'}|{_GROUPED % _SPACE}),[0-9]+",
    "commas": f"-?{_GROUPED % ','}",
    "points": f"-?{_GROUPED % '[.]'}",
    "spaces": f"-?{_GROUPED % _SPACE}",
    "rounded id": r"[1-9]([.,][0-9]{1,5})?E\+1[1-9]|[1-9][.,][0-9]{4,5}E\+[2-9][0-9]",
    "exponent": r"-?[0-9]+(\.[0-9]+)?[eE][-+][0-9]{1,3}",
    "boolean": "(?i:true|false)",
    "date": r"[0-9]{1,2}[-./][0-9]{1,2}[-./][0-9]{2,4}([ T].*)?|[0-9]{4}[./][0-9]{1,2}[./][0-9]{1,2}([ T].*)?",
    "amount": r"[-−(]?\s?[$€£¥]?\s?[-−]?\pN[\pN.,'\s\x{a0}\x{202f}]*([-%)$€£¥]|\s\pL{1,4})?",
    "missing": r"(?i:n/?a|nan|null|none|-+|\?|-?inf(inity)?)|#[\pL/0]+[!?]?",
}
"""A value has the first kind whose pattern it matches, or else the kind "text"."""
_ANY_KIND = f"^({'|'.join(_KINDS.values())})$"
_IN_ORDER = {**{kind: _KINDS[kind] for kind in ("integer", "point or thousands", "point", "boolean")}, "text": None, **_KINDS}
_WITH_POINT = ("point", "grouped point", "exponent")
_WITH_COMMA = ("comma", "grouped comma")
_NUMBERS = {
    ".": {"integer", "point or thousands", "comma or thousands", "commas", "spaces", *_WITH_POINT},
    ",": {"integer", "point or thousands", "comma or thousands", "points", "spaces", *_WITH_COMMA},
}
"""The kinds that are numbers, by decimal separator."""
_ALL_NUMBERS = _NUMBERS["."] | _NUMBERS[","]
_DAY_NUMBER = re.compile(r"[2-5][0-9]{4}([.,][0-9]+)?")
_NAME_OF_DATE = re.compile(r"date|datum|day|time|created|updated|_at$|_on$", re.IGNORECASE)


class CsvColumn:
    """Call `add` for all values, then `decide`, then `convert`."""

    def __init__(self, name: str, options: CsvOptions, delimiter: str) -> None:
        self.name = name
        self._options = options
        self._delimiter = delimiter
        self._is_text = name in options.text or "*" in options.text
        self._counts: Counter[str] = Counter()
        self._examples: dict[str, tuple[str, str]] = {}
        """By kind, the place and the text of its first value."""
        self._digits = {".": (0, 0), ",": (0, 0)}
        """By decimal separator, the most digits before and after it."""
        self._has_spaces = False
        self._decimal = "."
        self._type = pa.string()

    def add(self, cells: pa.Array, place_of: PlaceOf) -> pa.Array:
        """Returns the cells, with null for those that are empty."""
        if self._options.null:
            cells = _without(cells, pc.is_in(pc.utf8_trim_whitespace(cells), pa.array(self._options.null, pa.string())))
        cells = _without(cells, pc.equal(cells, ""))
        if not self._is_text:
            self._classify(cells, place_of)
            self._is_text = self._counts["text"] > max(WORDS_MIN, 0.9 * self._counts.total())
        return cells

    def _classify(self, cells: pa.Array, place_of: PlaceOf) -> None:
        """Each distinct value is matched once, and the usual kinds come first."""
        if _are_integers(cells):
            first = pc.index(cells.is_valid(), True).as_py()
            self._examples.setdefault("integer", (place_of(first), cells[first].as_py()))
            self._counts["integer"] += len(cells) - cells.null_count
            self._measure("integer", cells)
            return
        texts = _trimmed(cells)
        self._has_spaces |= not texts.equals(cells)
        counted = pc.value_counts(texts.drop_null())
        rest, counts = counted.field("values"), counted.field("counts")
        for kind, pattern in _IN_ORDER.items():
            if not len(rest):
                return
            matches = pc.match_substring_regex(rest, _ANY_KIND if pattern is None else f"^({pattern})$")
            matches = pc.invert(matches) if pattern is None else matches
            if not matches.true_count:
                continue
            found = rest.filter(matches)
            self._counts[kind] += pc.sum(counts.filter(matches)).as_py()
            if kind not in self._examples:
                self._examples[kind] = place_of(pc.index(texts, found[0]).as_py()), found[0].as_py()
            if kind in _ALL_NUMBERS:
                self._measure(kind, found)
            rest, counts = rest.filter(pc.invert(matches)), counts.filter(pc.invert(matches))

    def _measure(self, kind: str, texts: pa.Array) -> None:
        lengths = pc.binary_length(texts)
        for separator, (whole, scale) in self._digits.items():
            places = lengths if kind == "integer" else pc.find_substring(texts, separator)
            places = pc.if_else(pc.less(places, 0), lengths, places)
            self._digits[separator] = max(whole, pc.max(places).as_py()), max(scale, pc.max(pc.subtract(lengths, places)).as_py() - 1)

    def decide(self, note: Callable[[str], None]) -> pa.DataType:
        """Raises SqlError."""
        kinds = set(self._counts)
        numbers = sum(self._counts[kind] for kind in _ALL_NUMBERS)
        if "rounded id" in kinds and "text" not in kinds:
            self._fail("rounded id", "seems to be a long number that a spreadsheet has rounded; format the column as text there, and save it again")
        if "id" in kinds and kinds & {"point", "comma"}:
            self._fail("id", "is written like an id, but other values have a fraction; correct it")
        if kinds == {"boolean"}:
            self._type = pa.bool_()
        elif kinds and kinds <= _ALL_NUMBERS:
            self._type = self._number_type(note)
        elif numbers and "id" not in kinds and 2 * (numbers + self._counts["missing"] + self._counts["amount"]) > self._counts.total():
            odd = next(kind for kind in ("missing", "amount", *self._examples) if kind in kinds - _ALL_NUMBERS)
            null = f", or make it null with the CSV option null={self._examples[odd][1]}" if odd == "missing" else ""
            self._fail(odd, f"is no plain number, although other values of the column are; correct it{null}")
        else:
            self._note_text(note)
        return self._type

    def _note_text(self, note: Callable[[str], None]) -> None:
        total = self._counts.total()
        if 2 * self._counts["date"] > total:
            note(f"column {self.name} stays text, as in {self._examples['date'][1]}; for dates, convert it with strptime in a query")
        elif 2 * self._counts["amount"] > total:
            note(f"column {self.name} stays text, because {self._examples['amount'][1]} is no plain number")
        elif 2 * self._counts["boolean"] > total:
            place, text = next(one for kind, one in self._examples.items() if kind != "boolean")
            note(f"column {self.name} stays text, because {text[:40]} is neither true nor false ({place})")
        elif "id" in self._counts and "text" not in self._counts:
            note(f"column {self.name} stays text, to keep all characters of {self._examples['id'][1]}")

    def _number_type(self, note: Callable[[str], None]) -> pa.DataType:
        kinds = set(self._counts)
        self._decimal = self._options.decimal or self._separator()
        for kind in kinds - _NUMBERS[self._decimal]:
            self._fail(kind, f"is no number with a decimal {'point' if self._decimal == '.' else 'comma'}, as the column has; correct it")
        plain = {"integer", "point", "point or thousands", "exponent"} if self._decimal == "." else {"integer"}
        if self._options.decimal is None and not kinds <= plain:
            text = next(example for kind, (_, example) in self._examples.items() if kind not in plain)
            note(f"column {self.name} has numbers such as {text}, which is read as {_plain(pa.array([text]), self._decimal)[0]}")
        whole, scale = self._digits[self._decimal]
        _, first = next(iter(self._examples.values()))
        if whole == 5 and _DAY_NUMBER.fullmatch(first) and _NAME_OF_DATE.search(self.name):
            note(f"column {self.name} has numbers such as {first}, which may be a spreadsheet's dates; if so, format them as dates there")
        if "exponent" in kinds:
            return pa.float64()
        if whole + scale > DIGITS_MAX:
            self._fail(next(iter(kinds)), f"is in a column that needs more than {DIGITS_MAX} digits")
        return pa.decimal128(DIGITS_MAX, scale) if scale or whole > 19 or (whole > 18 and kinds != {"integer"}) else pa.int64()

    def _separator(self) -> str:
        """A file with commas between its values has decimal points, unless it shows otherwise."""
        with_point = sum(self._counts[kind] for kind in _WITH_POINT)
        with_comma = sum(self._counts[kind] for kind in _WITH_COMMA)
        if with_point or with_comma:
            return "." if with_point >= with_comma else ","
        unclear = ["comma or thousands", "commas", "points", "spaces", *(["point or thousands"] if self._delimiter != "," else [])]
        for kind in filter(self._counts.__contains__, unclear):
            self._fail(kind, "can be read in more than one way. Say which sign begins a fraction, with the CSV option decimal=point or decimal=comma")
        return "."

    def convert(self, cells: pa.Array) -> pa.Array:
        """Raises SqlError."""
        if self._type == pa.string():
            return cells
        texts = _trimmed(cells) if self._has_spaces else cells
        is_plain = self._decimal == "." and self._counts.keys() <= {"integer", "point", "point or thousands", "boolean"}
        texts = texts if is_plain else _plain(texts, self._decimal)
        if self._type == pa.float64():
            for text in pc.unique(texts.drop_null()).to_pylist():
                if not is_double(Decimal(text)):
                    self._fail("exponent", f"needs a double, which cannot hold {text} of the same column")
        return texts.cast(self._type)

    def _fail(self, kind: str, text: str) -> NoReturn:
        place, value = self._examples[kind]
        raise SqlError("failed", f"{place}, column {self.name}: {value[:60]!r} {text}. The CSV option text={self.name} keeps the column as text")


def _are_integers(cells: pa.Array) -> bool:
    """The fast test for the usual case: at least one value, and all are up to 18 digits without a sign or a leading zero."""
    if cells.null_count == len(cells) or pc.ascii_is_decimal(cells).false_count:
        return False
    lengths = pc.binary_length(cells)
    return pc.max(lengths).as_py() <= 18 and not pc.and_(pc.starts_with(cells, "0"), pc.greater(lengths, 1)).true_count


def _without(cells: pa.Array, mask: pa.Array) -> pa.Array:
    return pc.if_else(mask, None, cells) if mask.true_count else cells


def _trimmed(cells: pa.Array) -> pa.Array:
    texts = pc.utf8_trim_whitespace(cells)
    return _without(texts, pc.equal(texts, ""))


def _plain(texts: pa.Array, decimal: str) -> pa.Array:
    ungrouped = pc.replace_substring_regex(texts, f"{_SPACE}|{',' if decimal == '.' else '[.]'}", "")
    return pc.replace_substring(ungrouped, ",", ".")
