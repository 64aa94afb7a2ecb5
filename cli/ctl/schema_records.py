"""Converts keys and values between JSON and the encoding of their schema, for `produce` and `consume`."""

from __future__ import annotations

import re
import sys
from typing import Any

from chronik._base.terminal import shown
from chronik._formats import exact_json
from chronik._formats.json_records import to_json
from chronik._kafka.records.reader import Record
from cli.ctl.registry import Registry
from gateway.registry.codec import Codec, Decoded
from gateway.registry.errors import DataError
from gateway.registry.schema import LATEST

PARTS = ("key", "value")
WARNINGS_MAX = 10


class Encoder:
    """Encodes keys and values that are given as JSON with their schemas from the registry.

    `schemas`, `messages`: by part. A schema is `latest` (of the topic's subject), an id, SUBJECT or SUBJECT:VERSION.
    """

    def __init__(self, registry: Registry, topic: str, schemas: dict[str, str | None], messages: dict[str, str | None]) -> None:
        self._codec = Codec(registry)
        self._messages = messages
        self._ids = {part: self._id_of(f"{topic}-{part}" if text == "latest" else text) for part, text in schemas.items() if text}

    def _id_of(self, text: str) -> int:
        if re.fullmatch(r"[0-9]{1,10}", text):
            return int(text)
        found = re.fullmatch(r"(.+):([0-9]{1,10})", text)
        return self._codec.id_of(found[1], int(found[2])) if found else self._codec.id_of(text.removesuffix(":latest"), LATEST)

    def encode(self, record: Record, row: dict[str, Any]) -> Record:
        """`row`: the line of `--json`, whose key and value are JSON already. A tombstone stays one. Raises ValueError."""
        encoded: dict[str, Any] = {}
        for part, schema_id in self._ids.items():
            if (data := getattr(record, part)) is not None:
                try:
                    value = exact_json.loads(data) if row.get(part) is None else row[part]
                    encoded[part] = self._codec.encode(value, schema_id, self._messages[part] or row.get(f"{part}_message"))
                except DataError as error:
                    raise DataError(f"the {part} does not match schema {schema_id}: {error}") from None
                except (ValueError, RecursionError) as error:
                    raise DataError(f"the {part} is not JSON ({error}); write one value on each line, and a text in double quotes") from None
        outdated = {f"__{part}_schema_id" for part in encoded}
        return record._replace(**encoded, headers=tuple(one for one in record.headers if one[0] not in outdated))


class Decoder:
    """Data without a schema stays as it is. So does data that cannot be decoded, with a warning."""

    def __init__(self, registry: Registry) -> None:
        self._codec = Codec(registry)
        self._warnings = 0

    def as_text(self, partition: int, record: Record) -> Record:
        texts: dict[str, Any] = {part: exact_json.encode(one.value) for part, one in self._decode(partition, record).items()}
        return record._replace(**texts)

    def as_json(self, partition: int, record: Record) -> dict[str, Any]:
        row = to_json(partition, record)
        for part, one in self._decode(partition, record).items():
            row.pop(f"{part}_base64", None)
            row |= {part: one.value, f"{part}_schema_id": one.schema.id}
            if one.message:
                row[f"{part}_message"] = one.message
        return row

    def _decode(self, partition: int, record: Record) -> dict[str, Decoded]:
        found = {}
        for part in PARTS:
            try:
                if decoded := self._codec.decode(getattr(record, part), record.headers, part):
                    found[part] = decoded
            except DataError as error:
                self._warn(f"the {part} at offset {record.offset} of partition {partition} is not decoded: {error}")
        return found

    def _warn(self, text: str) -> None:
        self._warnings += 1
        if self._warnings <= WARNINGS_MAX:
            last = "; further warnings are left out" if self._warnings == WARNINGS_MAX else ""
            print(shown(f"warning: {text}{last}", sys.stderr), file=sys.stderr)
