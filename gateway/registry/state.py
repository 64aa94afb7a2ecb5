"""The records of `_schemas`, and the state that they add up to (docs/formats/schemas-topic.md). No I/O.

No record is judged by earlier ones, which compaction may remove. So a node that reads the compacted topic has the same state as one that saw it all.
"""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Hashable, Iterable
from typing import Any
from uuid import UUID

import msgspec
from msgspec.structs import replace

from gateway.registry.errors import Code, RegistryError
from gateway.registry.formats.parsing import sketch, subject_of
from gateway.registry.schema import LATEST, Schema, context_of, guid_of, without_nulls

CONFIG, MODE = "CONFIG", "MODE"
DEFAULTS = {CONFIG: {"compatibilityLevel": "BACKWARD"}, MODE: {"mode": "READWRITE"}}
LAST_ID = "chronik:last-id"

Change = tuple[bytes, bytes | None]
"""Key and value of a record."""


def key_of(keytype: str, subject: str | None, version: int | None = None) -> bytes:
    """Compaction compares bytes, so the order of the fields is Confluent's."""
    return msgspec.json.encode(without_nulls({"keytype": keytype, "subject": subject, "version": version, "magic": int(keytype == "SCHEMA")}))


def schema_record(schema: Schema) -> Change:
    return key_of("SCHEMA", schema.subject, schema.version), msgspec.json.encode(msgspec.to_builtins(schema) | {"deleted": schema.deleted})


def subject_record(keytype: str, subject: str | None, fields: dict[str, Any]) -> Change:
    return key_of(keytype, subject), msgspec.json.encode(without_nulls({"subject": subject, **fields}))


class State:
    """`apply` is the only method that changes it. Lookups include soft-deleted versions, unless they have the argument `deleted`."""

    def __init__(self) -> None:
        self.subjects: dict[str, dict[int, Schema]] = {}
        self.settings: dict[tuple[str, str | None], dict[str, Any]] = {}
        """By CONFIG or MODE, and subject; None is the whole registry."""
        self.last_id = 0
        self._noted_id = 0
        self._index: dict[Hashable, set[tuple[str, int]]] = {}
        self._spellings: dict[bytes, set[bytes]] = {}
        """Keys as other registries have written them."""

    def apply(self, key: bytes, value: bytes | None) -> None:
        """Raises ValueError for a malformed record. Records of unknown types are skipped."""
        try:
            name = msgspec.json.decode(key, type=_Key)
            fields = without_nulls(msgspec.json.decode(value or b"null", type=dict[str, Any] | None) or {})
            self._apply(name, fields)
        except (msgspec.MsgspecError, LookupError, TypeError, RecursionError) as error:
            raise ValueError(repr(error)) from None
        if key != (usual := key_of(name.keytype, name.subject, name.version)):
            self._spellings.setdefault(usual, set()).add(key)

    def _apply(self, key: _Key, fields: dict[str, Any]) -> None:
        subject = key.subject or ""
        if key.keytype == "SCHEMA":
            if "md5" in fields:  # Confluent's guid, from before it encrypted the metadata
                fields.setdefault("guid", str(UUID(bytes=b64decode(fields["md5"]))))
            schema = msgspec.convert(fields | {"subject": key.subject, "version": key.version, "id": fields["id"]}, Schema) if fields else None
            self._remove(subject, key.version or 0)
            if schema is not None:
                self._add(replace(schema, guid=schema.guid or guid_of(schema)))
        elif key.keytype in DEFAULTS:
            self.settings.pop((key.keytype, subject or None), None)
            if own := {name: value for name, value in fields.items() if name not in ("subject", "offset", "ts")}:
                self.settings[key.keytype, subject or None] = own
        elif key.keytype == "DELETE_SUBJECT" and fields:
            versions = self.subjects.get(subject, {})
            versions.update({number: replace(one, deleted=True) for number, one in versions.items() if number <= fields["version"]})
        elif key.keytype == "CLEAR_SUBJECT" and fields:
            for one in self.all([subject] if subject else self.subjects, deleted=True):
                if one.deleted:
                    self._remove(one.subject, one.version)
        elif key.keytype == "NOOP" and subject == LAST_ID and fields:
            self._noted_id = int(fields["id"])
            self.last_id = max(self.last_id, self._noted_id)

    def _add(self, schema: Schema) -> None:
        self.subjects.setdefault(schema.subject, {})[schema.version] = schema
        self.last_id = max(self.last_id, schema.id)
        for term in _terms(schema):
            self._index.setdefault(term, set()).add((schema.subject, schema.version))

    def _remove(self, subject: str, version: int) -> None:
        schema = self.subjects.get(subject, {}).pop(version, None)
        if schema is None:
            return
        if not self.subjects[subject]:
            del self.subjects[subject]
        for term in _terms(schema):
            self._index[term].remove((subject, version))
            if not self._index[term]:
                del self._index[term]

    def tombstones(self, keytype: str, subject: str | None, version: int | None = None) -> list[Change]:
        """One for each spelling of the key. Otherwise the old record would return when compaction removes the tombstone."""
        usual = key_of(keytype, subject, version)
        return [(key, None) for key in (*sorted(self._spellings.get(usual, ())), usual)]

    def last_id_record(self, changes: list[Change]) -> list[Change]:
        """Keeps the highest id when its schema is deleted for good, so that it is never used again."""
        at_risk = not self.has_id(self.last_id) or any(value is None for _, value in changes)
        return [subject_record("NOOP", LAST_ID, {"id": self.last_id})] if at_risk and self.last_id > self._noted_id else []

    def setting(self, keytype: str, subject: str | None) -> dict[str, Any]:
        """What applies to a subject, including inherited values."""
        found = dict(DEFAULTS[keytype])
        for scope in (None, context_of(subject or ""), subject):
            found |= self.settings.get((keytype, scope), {})
        return found

    def all(self, subjects: Iterable[str], deleted: bool = False) -> list[Schema]:
        """The versions of the subjects that exist, in ascending order."""
        return [one for name in sorted(subjects) for _, one in sorted(self.subjects.get(name, {}).items()) if deleted or not one.deleted]

    def versions(self, subject: str, deleted: bool = False) -> list[Schema]:
        found = self.all([subject], deleted)
        if not found:
            raise RegistryError(Code.NO_SUBJECT, f"Subject '{subject}' not found.")
        return found

    def version(self, subject: str, version: int, deleted: bool = False) -> Schema:
        found = self.subjects.get(subject, {}).get(version)
        if found is not None and (deleted or not found.deleted):
            return found
        latest = self.versions(subject, deleted)[-1]
        if version != LATEST:
            raise RegistryError(Code.NO_VERSION, f"Version {version} not found.")
        return latest

    def with_id(self, schema_id: int, subject: str = "") -> list[Schema]:
        """The versions with an id, in the context of `subject`."""
        return [one for one in self._indexed("id", schema_id) if context_of(one.subject) == context_of(subject)]

    def has_id(self, schema_id: int) -> bool:
        """Whether a version in any context has the id."""
        return ("id", schema_id) in self._index

    def with_guid(self, guid: str) -> list[Schema]:
        return self._indexed("guid", guid)

    def similar(self, schema: Schema) -> list[Schema]:
        """The versions that may be spellings of `schema`."""
        return self._indexed("sketch", context_of(schema.subject), sketch(schema))

    def referring_to(self, schema: Schema) -> list[Schema]:
        return self._indexed("reference", schema.subject, schema.version)

    def _indexed(self, *term: Hashable) -> list[Schema]:
        return [self.subjects[subject][version] for subject, version in sorted(self._index.get(term, ()))]


class _Key(msgspec.Struct):
    keytype: str
    subject: str | None = None
    version: int | None = None


def _terms(schema: Schema) -> set[Hashable]:
    references = [("reference", subject_of(one, schema), one.version) for one in schema.references]
    return {("id", schema.id), ("guid", schema.guid), ("sketch", context_of(schema.subject), sketch(schema)), *references}
