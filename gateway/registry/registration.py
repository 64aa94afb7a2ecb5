"""Decides about a schema that a client sends: whether it is known, whether it is compatible, and which id and version it gets."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any

from msgspec.structs import replace

from gateway.registry.errors import Code, RegistryError, invalid_schema
from gateway.registry.formats.api import Parsed
from gateway.registry.formats.parsing import Parser, Run, subject_of
from gateway.registry.schema import AVRO, LATEST, NUMBER_MAX, Reference, Schema, guid_of
from gateway.registry.settings import IMPORT, check_writable, mode_of
from gateway.registry.state import CONFIG, Change, State, schema_record

PROBLEMS_MAX = 20


class Candidate:
    """A schema for a subject, against one state. Everything raises RegistryError, also the constructor."""

    def __init__(self, state: State, parser: Parser, request: Schema, normalize: bool, run: Run = operator.call) -> None:
        self._run = run
        self._state = state
        self._parser = parser
        self._config = state.setting(CONFIG, request.subject)
        self._normalize = normalize or bool(self._config.get("normalize"))
        references = [self._pinned(one, request) for one in request.references]
        self._request = replace(request, references=tuple(sorted(set(references)) if self._normalize else references))
        self._parsed = parser.parse(self._request)
        self.level = self._parsed.level
        self._schema = replace(self._request, schema=self._parsed.normalized if self._normalize else self._parsed.text)

    def _pinned(self, reference: Reference, request: Schema) -> Reference:
        versions = self._state.all([subject_of(reference, request)]) if reference.version == LATEST else []
        return replace(reference, version=versions[-1].version) if versions else reference

    def lookup(self, deleted: bool = False) -> Schema | None:
        """The newest version of the subject that is this schema. Serializers send no metadata or rules; then any will do."""
        own = [one for one in self._state.similar(self._schema) if one.subject == self._schema.subject and (deleted or not one.deleted)]
        return next((one for one in reversed(own) if self._equals(one, self._inheriting(one))), None) or self._lookup_resolved(deleted)

    def _lookup_resolved(self, deleted: bool) -> Schema | None:
        """Classes that are generated from Avro contain the types that the registered version has as references."""
        if self._schema.schema_type != AVRO or self._schema.references:
            return None
        for stored in reversed(self._state.all([self._schema.subject], deleted)):
            if stored.references and _surroundings(replace(stored, references=())) == _surroundings(self._inheriting(stored)):
                other = self._parse_stored(stored)
                if not isinstance(other, str) and self._run(other.resolved) == self._run(self._parsed.resolved):
                    return stored
        return None

    def _inheriting(self, other: Schema) -> Schema:
        metadata, rules = self._schema.metadata, self._schema.rule_set
        return replace(self._schema, metadata=other.metadata if metadata is None else metadata, rule_set=other.rule_set if rules is None else rules)

    def _equals(self, stored: Schema, schema: Schema) -> bool:
        if _surroundings(stored) != _surroundings(schema):
            return False
        if stored.schema in (schema.schema, self._request.schema):
            return True
        if not self._parser.may_equal(stored, self._parsed):
            return False
        other = self._parse_stored(stored)
        if isinstance(other, str):
            return False
        return other.normalized == self._parsed.normalized if self._normalize else other.identity == self._parsed.identity

    def _parse_stored(self, stored: Schema) -> Parsed | str:
        """Another registry may have accepted what the parsers here refuse; then the reason is returned."""
        try:
            return self._parser.parse(stored)
        except RegistryError as error:
            if error.code == Code.STORE:
                raise
            return str(error)

    def problems(self, against: Sequence[Schema] | None = None) -> list[str]:
        """Why the schema is incompatible with these versions, by default with those that the subject's level names."""
        if self._config.get("validateNewSchemas", True):
            self._run(self._parsed.check_new)
        level = str(self._config["compatibilityLevel"])
        if level == "NONE":
            return []
        if against is None:
            versions = self._state.all([self._schema.subject])
            versions = [one for one in versions if self._group(one) == self._group(self._inheriting(versions[-1]))]
            against = versions if level.endswith("TRANSITIVE") else versions[-1:]
        try:
            return list(islice((problem[:1000] for one in reversed(against) for problem in self._compare(one, level)), PROBLEMS_MAX))
        except RecursionError:
            return ["the schemas are too complex to compare; simplify them, or use the level NONE"]

    def _group(self, schema: Schema) -> Any:
        properties = (schema.metadata or {}).get("properties")
        return properties.get(self._config.get("compatibilityGroup")) if isinstance(properties, dict) else None

    def _compare(self, stored: Schema, level: str) -> Iterator[str]:
        old = self._parse_stored(stored) if stored.schema_type == self._schema.schema_type else f"it is {stored.schema_type}"
        if isinstance(old, str):
            yield f"version {stored.version} cannot be compared with the new schema: {old}"
            return
        lenient = self._config.get("compatibilityPolicy") == "LENIENT"
        if not level.startswith("FORWARD"):
            for problem in self._run(self._parsed.problems_reading, old, lenient):
                yield f"the new schema cannot read version {stored.version}: {problem}"
        if not level.startswith("BACKWARD"):
            for problem in self._run(old.problems_reading, self._parsed, lenient):
                yield f"version {stored.version} cannot read the new schema: {problem}"

    def register(self, new_id: Callable[[], int]) -> tuple[list[Change], Schema]:
        """A schema that the subject has needs no record, so serializers also work with a read-only registry. `new_id` returns an unused id."""
        request = self._request
        known = self.lookup()
        if known is not None and (request.id <= 0 or request.id == known.id) and (request.version <= 0 or request.version == known.version):
            return [], known
        check_writable(self._state, request.subject)
        next_version = max(self._state.subjects.get(request.subject, ()), default=0) + 1
        schema = self._imported(next_version) if mode_of(self._state, request.subject) == IMPORT else self._new(next_version, new_id)
        if max(schema.id, schema.version) > NUMBER_MAX:
            raise RegistryError(Code.NOT_PERMITTED, f"No id or version is left, because {NUMBER_MAX} was imported")
        schema = replace(schema, guid=schema.guid or guid_of(schema))
        return [schema_record(schema)], schema

    def _new(self, version: int, new_id: Callable[[], int]) -> Schema:
        subject = self._schema.subject
        if self._schema.id > 0 or self._schema.version not in (LATEST, 0, version):
            raise RegistryError(Code.NOT_PERMITTED, f"Subject {subject} is not in import mode; leave out id and version, or set the mode IMPORT")
        for reference in self._schema.references:
            if self._state.version(subject_of(reference, self._schema), reference.version, deleted=True).deleted:
                raise invalid_schema(f"it refers to version {reference.version} of subject '{reference.subject}', which is deleted")
        if problems := self.problems():
            text = f'Schema being registered is incompatible with an earlier schema for subject "{subject}" ({self._config["compatibilityLevel"]})'
            raise RegistryError(Code.INCOMPATIBLE, f"{text}: {'; '.join(problems)}")
        versions = self._state.all([subject])
        schema = self._inheriting(versions[-1]) if versions else self._schema
        same = next((one for one in self._state.similar(schema) if self._equals(one, schema)), None)
        return replace(same or replace(schema, id=new_id(), guid=""), subject=subject, version=version, deleted=False)

    def _imported(self, next_version: int) -> Schema:
        schema = self._schema
        if schema.id < 0:
            raise RegistryError(Code.NOT_PERMITTED, f"Subject {schema.subject} is in import mode; send an id, or set the mode READWRITE")
        version = schema.version if schema.version > 0 else next_version
        same = self._state.with_id(schema.id, schema.subject)[:1]
        if not all(self._equals(one, schema) for one in same + self._state.with_guid(schema.guid)[:1]):
            raise RegistryError(Code.NOT_PERMITTED, f"Id {schema.id} or its guid belongs to another schema, and cannot be overwritten")
        taken = self._state.subjects.get(schema.subject, {}).get(version)
        if taken is not None and taken.id != schema.id:
            raise RegistryError(Code.NOT_PERMITTED, f"Version {version} of {schema.subject} has id {taken.id}; delete it permanently first")
        return replace(same[0] if same else schema, subject=schema.subject, version=version, deleted=False)


def _surroundings(schema: Schema) -> tuple[object, ...]:
    return schema.schema_type, set(schema.references), schema.metadata or None, schema.rule_set or None
