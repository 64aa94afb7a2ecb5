"""The options with which a user settles what a CSV file does not say, and the refusal that asks for them."""

from __future__ import annotations

import codecs
import csv
import shlex
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Any, NamedTuple

from chronik._sql.errors import SqlError

LISTS = ("names", "text", "null", "missing")


@dataclass(frozen=True, slots=True)
class CsvOptions:
    """None: the file decides. `skip`, `footer`: rows before the header and after the data. `text`: columns that stay text, or "*".

    `null`: texts for no value. `missing`: the same, but only among numbers and booleans. `quote`: empty for none.
    `short_rows`: they are filled with nulls.
    """

    encoding: str | None = None
    delimiter: str | None = None
    quote: str | None = None
    escape: str = ""
    short_rows: bool = False
    decimal: str | None = None
    skip: int | None = None
    footer: int | None = None
    names: tuple[str, ...] = ()
    text: frozenset[str] = frozenset()
    null: tuple[str, ...] = ()
    missing: tuple[str, ...] = ()

    @classmethod
    def of(cls, given: Mapping[str, object]) -> CsvOptions:
        """Values may be texts, as on a command line, where commas separate those of a list, as in CSV. Raises SqlError."""
        found = {}
        for name, value in given.items():
            try:
                found[name] = _parsed(name, value)
            except (ValueError, LookupError, TypeError, csv.Error) as error:
                raise SqlError("query", f"the CSV option {name}={value} is not valid: {error}") from None
        return cls(**found)


class Doubt(NamedTuple):
    """A place that can be read in two ways. The option `name` with one of `values`, or with all if it is a list, settles it."""

    text: str
    name: str
    values: Sequence[str]


def refusal(doubts: Sequence[Doubt], given: CsvOptions) -> SqlError:
    """One error for all doubts. It ends with the options that settle them, in the form in which a shell takes them."""
    wanted: dict[str, dict[str, None]] = {}
    for doubt in doubts:
        before = sorted(getattr(given, doubt.name)) if doubt.name in LISTS else ()
        wanted.setdefault(doubt.name, dict.fromkeys(before)).update(dict.fromkeys(doubt.values))
    options = [
        shlex.quote(f"{name}={_joined(values)}") if name in LISTS else " or ".join(f"{name}={one}" for one in values)
        for name, values in wanted.items()
    ]
    advice = f"Correct the file, or load it with the CSV option{'s' * (len(options) > 1)} {' and '.join(options)}"
    return SqlError("failed", ("\n" if len(doubts) > 1 else ". ").join([*(doubt.text for doubt in doubts), advice]))


def _joined(items: Iterable[str]) -> str:
    return ",".join('"' + item.replace('"', '""') + '"' if set(item) & set(',"\r\n') else item for item in items)


def _parsed(name: str, value: Any) -> Any:
    if name in LISTS:
        listed = (next(csv.reader([value], skipinitialspace=True)) or [""]) if isinstance(value, str) else map(str, value)
        items = tuple(item.strip() for item in listed)
        return frozenset(items) if name == "text" else items
    if name in ("skip", "footer"):
        if not str(value).isdecimal():
            raise ValueError("it must be a number of rows")
        return int(value)
    if name == "encoding":
        "".encode(value)  # refuses codecs that are not for text
        return codecs.lookup(value).name
    if name == "delimiter":
        delimiter = "\t" if value in ("tab", "\\t") else value
        if len(delimiter) != 1 or delimiter in '"\r\n':
            raise ValueError("it must be one character, or tab")
        return delimiter
    if name in ("quote", "escape"):
        character = "" if value in ("none", None) else value
        if len(character) > 1 or not character.isascii() or character.isspace() or character.isalnum():
            raise ValueError("it must be one character, such as ' or \\, or none")
        return character
    if name == "short_rows":
        if value not in ("null", "error"):
            raise ValueError("it must be null or error")
        return value == "null"
    if name == "decimal":
        if value not in ("point", "comma", ".", ","):
            raise ValueError("it must be point or comma")
        return "." if value in ("point", ".") else ","
    raise ValueError(f"the options are {', '.join(field.name for field in fields(CsvOptions))}")
