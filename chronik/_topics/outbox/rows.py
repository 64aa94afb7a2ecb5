"""Makes records of the outbox's rows, which programs in any language may have written."""

from __future__ import annotations

import json
from functools import lru_cache

from chronik._formats.registry import RegistryRefusedError
from chronik._jobs.record_ids import ID_HEADER, digest_id
from chronik._kafka.records.reader import Record
from chronik._topics.outbox.store import ROW_BYTES_MAX, Row
from chronik._topics.record import header_bytes
from chronik._topics.schemas import Schemas

_REFUSED_SCHEMA = (409, 422)


class InvalidRowError(Exception):
    """A row cannot become a record. The text says why."""


class Converter:
    """Converts the rows of one topic. It asks the registry once for each schema."""

    def __init__(self, topic: str, schemas: Schemas) -> None:
        self._topic = topic
        self._schemas = schemas
        self._prefixes: dict[str, bytes] = {}
        self._refusals: dict[str, str] = {}

    def record(self, row: Row, now_ms: int) -> Record:
        """Raises InvalidRowError, and ClientError if the registry fails. With the row's own time, retention could delete a late record at once."""
        if row.size_bytes > ROW_BYTES_MAX:
            raise InvalidRowError(f"the row has {row.size_bytes} bytes, and no topic accepts more than {ROW_BYTES_MAX}")
        value = row.value
        if row.value_schema is not None and value is not None:
            value = self._prefix(row.value_schema) + value
        headers, has_id = _headers(row.headers) if row.headers else ((), False)
        if not has_id:
            headers += ((ID_HEADER, _id_of(row)),)
        return Record(0, now_ms, row.key, value, headers)

    def forget_refusals(self) -> None:
        """An operator may change the subject's rules, and send the rows again."""
        self._refusals.clear()

    def _prefix(self, schema: str) -> bytes:
        if schema not in self._prefixes and schema not in self._refusals:
            self._register(schema)
        if schema in self._refusals:
            raise InvalidRowError(self._refusals[schema])
        return self._prefixes[schema]

    def _register(self, schema: str) -> None:
        parsed = _object(schema, "value_schema")
        try:
            self._prefixes[schema] = self._schemas.register(self._topic, parsed)
        except RegistryRefusedError as error:
            if error.status not in _REFUSED_SCHEMA:
                raise
            self._refusals[schema] = str(error)
        except AttributeError, TypeError:
            raise InvalidRowError("the column value_schema is not a JSON Schema") from None


def _id_of(row: Row) -> bytes:
    """For a row that plain SQL has inserted. Its number is not enough: after a failover or a restore, the database uses numbers again."""
    return digest_id(b"%d %.6f" % (row.id, row.created_s), row.key, row.value).encode()


@lru_cache(maxsize=16)
def _headers(text: str) -> tuple[tuple[tuple[str, bytes | None], ...], bool]:
    """Return the headers of a column, and whether the record's id is among them. An empty id is left out."""
    try:
        found = {_checked(name): None if content is None else header_bytes(name, content) for name, content in _object(text, "headers").items()}
    except TypeError, UnicodeError:
        raise InvalidRowError('the column headers must have only texts, as in {"source": "web"}') from None
    if not found.get(ID_HEADER):
        found.pop(ID_HEADER, None)
    return tuple(found.items()), ID_HEADER in found


def _checked(name: str) -> str:
    """Raises UnicodeError for half of a surrogate pair, which JSON can hold."""
    return name.encode().decode()


def _object(text: str, column: str) -> dict[str, str]:
    try:
        found = json.loads(text)
    except ValueError, RecursionError:
        found = None
    if not isinstance(found, dict):
        raise InvalidRowError(f"the column {column} is not a JSON object")
    return found
