"""Records as lines of text, for `produce` and `consume`."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from chronik._formats import exact_json
from chronik._formats.json_records import KNOWN_FIELDS, VALUE_FIELDS, from_json
from chronik._kafka.records.reader import Record
from chronik._values.text import quoted
from cli.ctl.exits import usage
from cli.ctl.times import show_time

SCHEMA_FIELDS = frozenset({"key_schema_id", "key_message", "value_schema_id", "value_message"})
"""Added by `consume --decode`."""


class Line(NamedTuple):
    """A record with the partition that it was read from, and the number of partitions of that topic. None: not known."""

    record: Record
    partition: int | None = None
    partition_count: int | None = None


class LineParser:
    """Converts lines to records. `key` and `headers` belong to every record; with `separator`, each line begins with its own key."""

    def __init__(
        self, now_ms: int, key: str | None, headers: Sequence[tuple[str, str]], separator: str | None, as_json: bool, warn: Callable[[str], None]
    ) -> None:
        if separator == "":
            raise usage("--key-separator is empty; give the text between key and value")
        self.now_ms = now_ms
        self._key = None if key is None else os.fsencode(key)
        self._headers = tuple((name, os.fsencode(value)) for name, value in headers)
        self._separator = None if separator is None else os.fsencode(separator)
        self._as_json = as_json
        self._warn = warn
        self.encode: Callable[[Record, dict[str, Any]], Record] | None = None
        """Applies schemas to a record; it also gets the line of --json. Raises ValueError."""
        self.begin("")

    def begin(self, name: str) -> None:
        """Count the lines of another file; "" is the standard input."""
        self._of = f" of {name}" if name else ""
        self._line = 0
        self._warned = False

    def parse(self, line: bytes) -> Line | None:
        """Convert one line; None for an empty one that lacks its key or its JSON. Raises CommandError with its number."""
        self._line += 1
        if self._as_json:
            try:
                return self._parse_json(line) if line.strip() else None
            except json.JSONDecodeError as error:
                why = f"is not JSON ({error.msg}, column {error.colno}); write one object on each line, as `jq -c` does"
            except UnicodeDecodeError:
                why = 'is not UTF-8; save it as UTF-8, and put binary data into "value_base64"'
            except (ValueError, RecursionError) as error:
                why = f"is not a record {error}; without --json, each line is stored as it is"
            raise usage(f"line {self._line}{self._of} {why}")
        if self.encode and not line.strip():
            return None
        key, value = self._key, line
        if self._separator is not None:
            key, found, value = line.partition(self._separator)
            if not found and not line.strip():
                return None
            if not found:
                hint = "; for a tab, write $'\\t'" if self._separator == b"\\t" else ""
                raise usage(f"line {self._line}{self._of} has no key: it does not contain the separator '{os.fsdecode(self._separator)}'{hint}")
        return Line(self._encoded(Record(0, self.now_ms, key, value, self._headers), {}))

    def _encoded(self, record: Record, row: dict[str, Any]) -> Record:
        try:
            return self.encode(record, row) if self.encode else record
        except ValueError as error:
            raise usage(f"line {self._line}{self._of}: {error}") from None

    def _parse_json(self, line: bytes) -> Line:
        row = _from_kcat(exact_json.loads(line, allow_nan=True))
        found = from_json(row, self.now_ms, needs_value=True)
        if not self._warned and (unknown := row.keys() - KNOWN_FIELDS - (SCHEMA_FIELDS if self.encode else set())):
            self._warned = True
            self._warn(f"line {self._line}{self._of}: the field {quoted(min(unknown))} is no part of a record; such fields are not stored")
        if 10**9 <= found.timestamp < 10**10:
            self._warn('a "timestamp" looks like seconds, but counts milliseconds; its record is from 1970')
        record = found._replace(key=self._key if found.key is None else found.key, headers=(*found.headers, *self._headers))
        return Line(self._encoded(record, row), _count(row, "partition"), _count(row, "partition_count"))


def partition_for(line: Line, count: int, warn: Callable[[str], None]) -> int | None:
    """The partition of a copied record in a topic that has `count`; None: by key. Clients hash keys differently, so a key cannot replace it."""
    if line.partition is None or count == 1:
        return None
    if line.partition_count not in (None, count):
        warn("the records come from a topic with another number of partitions; they are placed by key, as Java clients do")
        return None
    if line.partition >= count:
        warn(f"the topic has only {count} partitions; records of partition N go to N modulo {count}. --by-key places them as Java clients do")
    return line.partition % count


def _count(row: Mapping[str, Any], name: str) -> int | None:
    value = row.get(name)
    if value in (None, -1):
        return None
    digits = str(float(value) if isinstance(value, exact_json.Number) else value).removesuffix(".0")
    if not digits.isdecimal():
        raise ValueError(f'because "{name}" is not a whole number from 0 on')
    return int(digits)


def _from_kcat(row: Any) -> Any:
    """A row of `kcat -J` in the form of `to_json`; any other row as it is."""
    if not isinstance(row, dict) or not row.keys() >= {"topic", "offset", "payload"} or row.keys() & VALUE_FIELDS:
        return row
    headers = row.get("headers")
    if isinstance(headers, list) and len(headers) % 2 == 0:
        row["headers"] = [{"name": name, "value": value} for name, value in zip(headers[::2], headers[1::2], strict=True)]
    return {{"payload": "value", "ts": "timestamp"}.get(name, name): value for name, value in row.items() if name not in ("tstype", "broker")}


FIELDS = ("partition", "offset", "time", "key", "headers")


def to_line(partition: int, record: Record, fields: Sequence[str]) -> bytes:
    """The value, after the chosen fields and tabs."""
    texts: dict[str, bytes] = {}
    if fields:
        texts = {
            "partition": b"%d" % partition,
            "offset": b"%d" % record.offset,
            "time": show_time(record.timestamp).encode(),
            "key": b"null" if record.key is None else record.key,
            "headers": b",".join(name.encode() + b"=" + (value or b"") for name, value in record.headers) or b"-",
        }
    return b"\t".join([*(texts[name] for name in fields), b"null" if record.value is None else record.value]) + b"\n"
