"""The options with which a user settles what a CSV file does not say."""

from __future__ import annotations

import codecs
from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Any

from chronik._sql.errors import SqlError


@dataclass(frozen=True, slots=True)
class CsvOptions:
    """None: the file decides. `skip`, `footer`: rows before the header and after the data. `text`: columns that stay text, or "*"."""

    encoding: str | None = None
    delimiter: str | None = None
    decimal: str | None = None
    skip: int | None = None
    footer: int | None = None
    names: tuple[str, ...] = ()
    text: frozenset[str] = frozenset()
    null: tuple[str, ...] = ()

    @classmethod
    def of(cls, given: Mapping[str, object]) -> CsvOptions:
        """Values may be texts, as on a command line, where commas separate those of a list. Raises SqlError."""
        found = {}
        for name, value in given.items():
            try:
                found[name] = _parsed(name, value)
            except (ValueError, LookupError, TypeError) as error:
                raise SqlError("query", f"the CSV option {name}={value} is not valid: {error}") from None
        return cls(**found)


def _parsed(name: str, value: Any) -> Any:
    if name in ("names", "text", "null"):
        items = tuple(item.strip() for item in (value.split(",") if isinstance(value, str) else map(str, value)))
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
    if name == "decimal":
        if value not in ("point", "comma", ".", ","):
            raise ValueError("it must be point or comma")
        return "." if value in ("point", ".") else ","
    raise ValueError(f"the options are {', '.join(field.name for field in fields(CsvOptions))}")
