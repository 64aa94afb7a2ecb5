"""Decides the type of a column of a CSV file from all its values, and converts them. No I/O.

A column becomes numbers or booleans only if every value is one, and in one way only. Anything else stays the text that it is: dates, and ids with
leading zeros or more than 18 digits. Where the file does not say enough, a doubt names a line, its value, and the option that settles it.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from decimal import Decimal

import pyarrow as pa
import pyarrow.compute as pc

from chronik._sql.json_values import is_double
from chronik._sql.loading.csv_options import CsvOptions, Doubt
from chronik._sql.loading.csv_rows import PlaceOf
from chronik._sql.types import DIGITS_MAX, JSON, measured_decimal

WORDS_MIN = 1000
"""A column that begins with so many words, and little else, is text."""
MARKERS_MAX = 20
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
    "two points": r"-?[1-9][0-9]{0,2}\.[0-9]{3}\.[0-9]{3}",
    "points": f"-?{_GROUPED % '[.]'}",
    "spaces": f"-?{_GROUPED % _SPACE}",
    "rounded id": r"[1-9]([.,][0-9]{1,5})?E\+1[1-9]|[1-9][.,][0-9]{4,5}E\+[2-9][0-9]",
    "exponent": r"-?[0-9]+[eE][-+][0-9]{1,3}|-?[0-9]+\.[0-9]+[eE][-+]?[0-9]{1,3}",
    "comma and exponent": r"-?[0-9]+,[0-9]+[eE][-+]?[0-9]{1,3}",
    "boolean": "(?i:true|false)",
    "date": r"[0-9]{1,2}[-./][0-9]{1,2}[-./][0-9]{2,4}([ T].*)?|[0-9]{4}[./][0-9]{1,2}[./][0-9]{1,2}([ T].*)?",
    "amount": r"[-−(]?\s?[$€£¥]?\s?[-−]?\pN[\pN.,'\s\x{a0}\x{202f}]*([-%)$€£¥]|\s\pL{1,4})?",
    "missing": r"(?i:n/?a|nan|null|none|-+|\?|-?inf(inity)?)|#[\pL/0]+[!?]?",
}
"""A value has the first kind whose pattern it matches, or else the kind "text". More than two points may be an address, and 12E3 an id."""
_ANY_KIND = f"^({'|'.join(_KINDS.values())})$"
_IN_ORDER = {**{kind: _KINDS[kind] for kind in ("integer", "point or thousands", "point", "boolean")}, "text": None, **_KINDS}
_WITH_POINT = ("point", "grouped point", "commas", "exponent")
_WITH_COMMA = ("comma", "grouped comma", "two points", "comma and exponent")
_EXPONENTS = {"exponent", "comma and exponent"}
_NUMBERS = {
    ".": {"integer", "point or thousands", "comma or thousands", "spaces", *_WITH_POINT},
    ",": {"integer", "point or thousands", "comma or thousands", "points", "spaces", *_WITH_COMMA},
}
"""The kinds that are numbers, by decimal separator."""
_ALL_NUMBERS = _NUMBERS["."] | _NUMBERS[","]
_MAY_BE_TEXT = r"^[^\\]"
"""Not the empty text, and not the \\N of databases."""
_JSON_SCALAR = rf"^(-?{_WHOLE}(\.[0-9]+)?([eE][-+]?[0-9]+)?|true|false)$"
_DAY_NUMBER = re.compile(r"[2-5][0-9]{4}([.,][0-9]+)?")
_NAME_OF_DATE = re.compile(r"date|datum|day|time|created|updated|_at$|_on$", re.IGNORECASE)


class CsvColumn:
    """One column of some files, which have these `delimiters`. Call `add` for all values, then `decide`, then `convert`."""

    def __init__(self, name: str, options: CsvOptions, delimiters: Collection[str], is_key: bool) -> None:
        self.name = name
        self._options = options
        self._delimiters = delimiters
        self._is_key = is_key
        self.doubts: list[Doubt] = []
        self.has_empty_cells = False
        self.has_empty_texts = False
        self._missing = ["", *options.missing]
        self._markers: set[str] = set()
        """The values that may stand for none."""
        self._nulled: tuple[str, str] | None = None
        """The place and the text of the first value that the option null has taken."""
        self._is_text = name in options.text or "*" in options.text
        self._counts: Counter[str] = Counter()
        self._examples: dict[str, tuple[str, str]] = {}
        """By kind, the place and the text of its first value."""
        self._digits = {".": (0, 0), ",": (0, 0)}
        """By decimal separator, the most digits before and after it."""
        self._has_spaces = False
        """Also set by an empty text, and by a value of the option missing."""
        self._decimal = "."
        self._type = pa.string()

    def add(self, cells: pa.Array, place_of: PlaceOf) -> pa.Array:
        """Returns the cells, without the values of the option null."""
        self.has_empty_cells |= cells.null_count > 0
        if self._options.null:
            texts = pc.utf8_trim_whitespace(cells)
            are_null = pc.is_in(texts, pa.array(self._options.null, pa.string()))
            first = pc.index(pc.and_(are_null, pc.match_substring_regex(texts, _MAY_BE_TEXT)), True).as_py()
            if first >= 0 and self._nulled is None:
                self._nulled = place_of(first), texts[first].as_py()
            cells = _without(cells, are_null)
        if not self._is_text:
            self._classify(cells, place_of)
            self._is_text = self._counts["text"] > max(WORDS_MIN, 0.9 * self._counts.total())
        return cells

    def _classify(self, cells: pa.Array, place_of: PlaceOf) -> None:
        """Each distinct value is matched once, and the usual kinds come first."""
        if not self._options.missing and _are_integers(cells):
            first = pc.index(cells.is_valid(), True).as_py()
            self._examples.setdefault("integer", (place_of(first), cells[first].as_py()))
            self._counts["integer"] += len(cells) - cells.null_count
            self._measure("integer", cells)
            return
        texts = _without_markers(cells, self._missing)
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
            if kind == "missing":
                self._markers.update(found[:MARKERS_MAX].to_pylist())
            if kind in _ALL_NUMBERS:
                self._measure(kind, found)
            rest, counts = rest.filter(pc.invert(matches)), counts.filter(pc.invert(matches))

    def _measure(self, kind: str, texts: pa.Array) -> None:
        lengths = pc.binary_length(texts)
        for separator, (whole, scale) in self._digits.items():
            places = lengths if kind == "integer" else pc.find_substring(texts, separator)
            places = pc.if_else(pc.less(places, 0), lengths, places)
            self._digits[separator] = max(whole, pc.max(places).as_py()), max(scale, pc.max(pc.subtract(lengths, places)).as_py() - 1)

    def decide(self, cells: pa.ChunkedArray, note: Callable[[str], None]) -> pa.DataType:
        """`cells`: all that `add` has returned. If it adds to `doubts`, the type means nothing."""
        kinds = set(self._counts)
        has_numbers = not kinds.isdisjoint(_ALL_NUMBERS)
        others = kinds - _ALL_NUMBERS
        if "rounded id" in kinds and "text" not in kinds:
            self._ask("rounded id", "seems to be a long number that a spreadsheet has rounded; format the column as text there")
        elif "id" in kinds and kinds & {"point", "comma"} and "text" not in kinds:
            self._ask("id", "is written like an id, but other values have a fraction")
        elif kinds == {"boolean"}:
            self._type = pa.bool_()
        elif has_numbers and not others:
            self._type = self._number_type(cells, note)
        elif has_numbers and others == {"missing"}:
            self._ask("missing", "may stand for no value, because the others are numbers", "missing", sorted(self._markers))
            self._missing += self._markers
            del self._counts["missing"]
            self._number_type(cells, note)
        elif has_numbers and others <= {"missing", "amount"}:
            self._ask("amount", "is no plain number, although other values of the column are")
        else:
            self._note_text(note)
        if self._is_key and self._type != pa.string() and (kinds != {"integer"} or self._has_spaces):
            self._type = JSON if self._are_json(cells) else pa.string()
        if self._type == pa.string():
            self._note_what_is_kept(cells, note)
        return self._type

    def _are_json(self, cells: pa.ChunkedArray) -> bool:
        """A key must keep its text, which a column of numbers would give the digits of its longest value."""
        return self._decimal == "." and not any(pc.match_substring_regex(self._values(one), _JSON_SCALAR).false_count for one in cells.chunks)

    def _note_what_is_kept(self, cells: pa.ChunkedArray, note: Callable[[str], None]) -> None:
        self.has_empty_texts = bool(pc.any(pc.equal(cells, "")).as_py())
        if self._nulled:
            place, text = self._nulled
            note(f"column {self.name} has texts, of which {text} is stored as null ({place}). With missing= in place of null=, texts stay")

    def _note_text(self, note: Callable[[str], None]) -> None:
        total = self._counts.total()
        numbers = sum(self._counts[kind] for kind in _ALL_NUMBERS)
        if 2 * self._counts["date"] > total:
            note(f"column {self.name} stays text, as in {self._examples['date'][1]}; for dates, convert it with strptime in a query")
        elif 2 * self._counts["amount"] > total:
            note(f"column {self.name} stays text, because {self._examples['amount'][1]} is no plain number")
        elif 2 * self._counts["boolean"] > total:
            place, text = next(one for kind, one in self._examples.items() if kind != "boolean")
            note(f"column {self.name} stays text, because {text[:40]} is neither true nor false ({place})")
        elif "id" in self._counts and "text" not in self._counts:
            note(f"column {self.name} stays text, to keep all characters of {self._examples['id'][1]}")
        elif numbers and 2 * (numbers + self._counts["missing"] + self._counts["amount"]) >= total:
            place, text = self._examples.get("text") or next(one for kind, one in self._examples.items() if kind not in _ALL_NUMBERS)
            note(f"column {self.name} stays text, because {text[:40]!r} is no number ({place})")

    def _number_type(self, cells: pa.ChunkedArray, note: Callable[[str], None]) -> pa.DataType:
        kinds = set(self._counts)
        separator = self._options.decimal or self._separator()
        if separator is None:
            return pa.string()
        self._decimal = separator
        for kind in filter(kinds.difference(_NUMBERS[separator]).__contains__, self._examples):
            self._ask(kind, f"is no number with a decimal {'point' if separator == '.' else 'comma'}, as the column has")
            return pa.string()
        plain = {"integer", "point", "point or thousands", "exponent"} if separator == "." else {"integer"}
        if self._options.decimal is None and not kinds <= plain:
            text = next(example for kind, (_, example) in self._examples.items() if kind in kinds - plain)
            note(f"column {self.name} has numbers such as {text}, which is read as {_plain(pa.array([text]), separator)[0]}")
        if kinds & _EXPONENTS:
            return self._type_with_exponents(cells)
        whole, scale = self._digits[separator]
        _, first = next(iter(self._examples.values()))
        if whole == 5 and _DAY_NUMBER.fullmatch(first) and _NAME_OF_DATE.search(self.name):
            note(f"column {self.name} has numbers such as {first}, which may be a spreadsheet's dates; if so, format them as dates there")
        if whole + scale > DIGITS_MAX:
            self._ask(next(iter(self._counts)), f"is in a column that needs more than {DIGITS_MAX} digits")
            return pa.string()
        return measured_decimal(whole, scale) if scale or whole > 19 or (whole > 18 and kinds != {"integer"}) else pa.int64()

    def _type_with_exponents(self, cells: pa.ChunkedArray) -> pa.DataType:
        """R writes the integer 100000 as 1e+05, so an exponent alone makes no float."""
        whole = 0
        scale = 0
        are_doubles = True
        for chunk in cells.chunks:
            for number in map(Decimal, _plain(pc.unique(self._values(chunk).drop_null()), self._decimal).to_pylist()):
                are_doubles = are_doubles and is_double(number)
                whole = max(whole, number.adjusted() + 1)
                scale = max(scale, -int(number.as_tuple().exponent))
        if not scale and whole <= 18:
            return pa.int64()
        if are_doubles:
            return pa.float64()
        if whole + scale <= DIGITS_MAX:
            return measured_decimal(whole, scale)
        self._ask(min(self._counts.keys() & _EXPONENTS), f"is in a column that neither a double nor {DIGITS_MAX} digits can hold")
        return pa.string()

    def _separator(self) -> str | None:
        """A file with commas between its values has decimal points, unless it shows otherwise. Other files may have been made in other countries."""
        with_point = sum(self._counts[kind] for kind in _WITH_POINT)
        with_comma = sum(self._counts[kind] for kind in _WITH_COMMA)
        is_shown = bool(with_point or with_comma) and len(self._delimiters) == 1
        unclear = ["comma or thousands", "points", "spaces", *(["point or thousands"] if self._delimiters != {","} else [])]
        for kind in () if is_shown else filter(self._counts.__contains__, unclear):
            self._ask(kind, "can be read in more than one way; which sign begins a fraction?", "decimal", ("point", "comma"))
            return None
        return "." if with_point >= with_comma else ","

    def convert(self, cells: pa.Array) -> pa.Array:
        if self._type == pa.string():
            return cells
        texts = self._values(cells)
        if self._type == JSON:
            return pa.ExtensionArray.from_storage(JSON, texts)
        is_plain = self._decimal == "." and self._counts.keys() <= {"integer", "point", "point or thousands", "boolean"}
        texts = texts if is_plain else _plain(texts, self._decimal)
        if self._type == pa.int64() and self._counts.keys() & _EXPONENTS:
            texts = texts.cast(pa.decimal128(DIGITS_MAX, 0))
        return texts.cast(self._type)

    def _values(self, cells: pa.Array) -> pa.Array:
        """Without the spaces and markers that mean nothing among numbers."""
        return _without_markers(cells, self._missing) if self._has_spaces or self._markers else cells

    def _ask(self, kind: str, text: str, option: str = "text", values: Sequence[str] = ()) -> None:
        place, value = self._examples[kind]
        self.doubts.append(Doubt(f"{place}, column {self.name}: {value[:60]!r} {text}", option, values or [self.name]))


def _are_integers(cells: pa.Array) -> bool:
    """The fast test for the usual case: at least one value, and all are up to 18 digits without a sign or a leading zero."""
    if cells.null_count == len(cells) or pc.ascii_is_decimal(cells).false_count:
        return False
    lengths = pc.binary_length(cells)
    return pc.max(lengths).as_py() <= 18 and not pc.and_(pc.starts_with(cells, "0"), pc.greater(lengths, 1)).true_count


def _without(cells: pa.Array, mask: pa.Array) -> pa.Array:
    return pc.if_else(mask, None, cells) if mask.true_count else cells


def _without_markers(cells: pa.Array, markers: list[str]) -> pa.Array:
    texts = pc.utf8_trim_whitespace(cells)
    return _without(texts, pc.is_in(texts, pa.array(markers, pa.string())))


def _plain(texts: pa.Array, decimal: str) -> pa.Array:
    ungrouped = pc.replace_substring_regex(texts, f"{_SPACE}|{',' if decimal == '.' else '[.]'}", "")
    return pc.replace_substring(ungrouped, ",", ".")
