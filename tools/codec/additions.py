"""Versions of Kafka 4.4 that kafka-python lacks, and defaults that kio lacks, written as changes to their definitions.

A version is added only while it is missing; delete it when kafka-python has caught up. `tests/conformance/definitions.py` compares
the result with Kafka's own definitions.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace

from tools.codec.schema import EMPTY_STRUCT, NEVER, NO_LAST, Field, MessageSchema, StructSchema, Versions

Pair = tuple[MessageSchema, MessageSchema]
Roots = tuple[StructSchema, StructSchema]

OWN_TAG = 10_000
_IMPLICIT = {"string": "", "bytes": b"", "bool": False, "uuid": bytes(16), "struct": EMPTY_STRUCT}


def _field(name: str, of: str | StructSchema, since: int = 0, *, array: bool = False, null: bool = False, default: int = 0) -> Field:
    """`null`: it may be null, and is so by default. `default`: of a number."""
    type_, struct = (of, None) if isinstance(of, str) else ("struct", of)
    versions = Versions(since, NO_LAST)
    value = () if array else _IMPLICIT.get(type_, default)
    return Field(name, type_, array, struct, versions, versions if null else NEVER, NEVER, -1, None if null else value)


def _edit(struct: StructSchema, path: str, change: Callable[[Field], tuple[Field, ...]]) -> StructSchema:
    """Replace the field at the dotted `path` with those that `change` returns."""
    name, _, rest = path.partition(".")
    place = [field.name for field in struct.fields].index(name)
    field = struct.fields[place]
    changed = (replace(field, struct=_edit(field.struct, rest, change)),) if rest and field.struct else change(field)
    return replace(struct, fields=(*struct.fields[:place], *changed, *struct.fields[place + 1 :]))


def _after(struct: StructSchema, path: str, *new: Field) -> StructSchema:
    return _edit(struct, path, lambda field: (field, *new))


def _null_by_default(struct: StructSchema, *paths: str) -> StructSchema:
    """kio has no defaults for lists. In heartbeats, null means unchanged."""
    for path in paths:
        struct = _edit(struct, path, lambda field: (replace(field, default=None),))
    return struct


def _api_versions(request: StructSchema, response: StructSchema) -> Roots:
    expected = _field("cluster_id", "string", 5, null=True), _field("node_id", "int32", 5, default=-1)
    return _after(request, "client_software_version", *expected), response


def _txn_offset_commit(request: StructSchema, response: StructSchema) -> Roots:
    def by_id(name: Field) -> tuple[Field, ...]:
        return replace(name, versions=Versions(0, 5)), _field("topic_id", "uuid", 6)

    return _edit(request, "topics.name", by_id), _edit(response, "topics.name", by_id)


def _delete_groups(request: StructSchema, response: StructSchema) -> Roots:
    return request, _after(response, "results.error_code", _field("error_message", "string", 3, null=True))


def _streams_group_heartbeat(request: StructSchema, response: StructSchema) -> Roots:
    tasks = ("active_tasks", "standby_tasks", "warmup_tasks")
    request = _null_by_default(request, *tasks, "client_tags", "task_offsets", "task_end_offsets")
    return request, _null_by_default(response, *tasks, "partitions_by_user_endpoint")


def _streams_group_describe(request: StructSchema, response: StructSchema) -> Roots:
    return request, _null_by_default(response, "groups.topology.subtopologies")


_NEW_VERSIONS = {
    18: (5, _api_versions),
    28: (6, _txn_offset_commit),
    42: (3, _delete_groups),
}
_DEFAULTS = {88: _streams_group_heartbeat, 89: _streams_group_describe}


def completed(known: Mapping[int, Pair]) -> dict[int, Pair]:
    """The definitions of the libraries, by key, with all that they lack."""
    pairs = dict(known)
    for key, (version, change) in _NEW_VERSIONS.items():
        request, response = pairs[key]
        if version not in request.versions:
            versions = Versions(request.versions.first, version)
            asked, answered = change(request.root, response.root)
            pairs[key] = replace(request, versions=versions, root=asked), replace(response, versions=versions, root=answered)
    for key, change in _DEFAULTS.items():
        request, response = pairs[key]
        asked, answered = change(request.root, response.root)
        pairs[key] = replace(request, root=asked), replace(response, root=answered)
    return pairs


def _own(field: Field, number: int = 0) -> Field:
    return replace(field, tagged=field.versions, tag=OWN_TAG + number)


def _job_queries(request: StructSchema, response: StructSchema) -> Roots:
    request = _after(request, "groups.topics", _own(_field("job_query", "bytes")))
    response = _after(response, "groups.error_message", _own(_field("job_answer", "bytes")))
    request = _after(request, "groups", _own(_field("include_due", "bool")))
    return request, _after(response, "groups.topics.partitions.error_message", _own(_field("due", "int64", default=-1)))


def _job_changes(request: StructSchema, response: StructSchema) -> Roots:
    offsets = StructSchema("JobOffsets", (_field("first_offset", "int64"), _field("last_offset", "int64")))
    place = _field("topic_name", "string"), _field("topic_id", "uuid"), _field("partition_index", "int32")
    change = StructSchema("JobChange", (_field("action", "string"), *place, _field("offsets", offsets, array=True)))
    counts = _own(_field("changed_jobs", "int64", default=-1)), _own(_field("running_jobs", "int64"), 1)
    asked = _own(_field("job_changes", change, array=True)), _own(_field("keeps_unfinished", "bool"), 1)
    request = _after(request, "topics", *asked, _own(_field("of_letters", "bool"), 2))
    return _after(request, "topics.partitions.start_offset", _own(_field("position", "bytes"))), _after(response, "responses", *counts)


def _notes(request: StructSchema, response: StructSchema) -> Roots:
    note = _own(_field("reason", "string")), _own(_field("delay_ms", "int64", default=-1), 1), _own(_field("is_postponed", "bool"), 2)
    is_late = _own(_field("is_late", "bool"), 3)
    leader_epoch = _own(_field("leader_epoch", "int32", default=-1), 4)
    call = _own(_field("task", "string"), 5), _own(_field("has_begun", "bool"), 6)
    return _after(request, "topics.partitions.acknowledgement_batches.acknowledge_types", *note, is_late, leader_epoch, *call), response


def _share_fetch(request: StructSchema, response: StructSchema) -> Roots:
    calls = _own(_field("counts_calls", "bool")), _own(_field("call_timeout_ms", "int64"), 1)
    request = _after(request, "forgotten_topics_data", *calls, _own(_field("idle_wait_ms", "int32"), 2), _own(_field("reports_calls", "bool"), 3))
    response = _after(response, "responses.partitions.acquired_records.delivery_count", _own(_field("ending", "int8", default=-1)))
    hints = _own(_field("is_urgent", "bool")), _own(_field("is_quiet", "bool"), 1), _own(_field("takes_starts", "bool"), 2)
    return _notes(request, _after(response, "responses.partitions.acquired_records", *hints))


def _safe_replicas(request: StructSchema, response: StructSchema) -> Roots:
    return _after(request, "validate_only", _own(_field("wants_safe_replicas", "bool", 5))), response


def _any_order_and_time(request: StructSchema, response: StructSchema) -> Roots:
    any_order = _own(_field("any_order", "bool", 3))
    request = replace(request, fields=(*request.fields, any_order, _own(_field("include_time", "bool", 3), 1)))
    return request, replace(response, fields=(*response.fields, any_order, _own(_field("time_ms", "int64", 3, default=-1), 1)))


def _own_greeting(request: StructSchema, response: StructSchema) -> Roots:
    request, response = _any_order_and_time(request, response)
    urls = _own(_field("admin_url", "string", 3), 3), _own(_field("registry_url", "string", 3), 4)
    request = _after(request, "include_time", _own(_field("include_urls", "bool", 3), 2))
    return request, _after(response, "time_ms", _own(_field("fingerprint", "string", 3), 2), *urls)


def _held_bytes(request: StructSchema, response: StructSchema) -> Roots:
    request = _after(request, "include_documentation", _own(_field("include_held", "bool", 4)))
    return request, _after(response, "results.configs", _own(_field("held_bytes", "int64", 4)), _own(_field("held_for", "string", 4, array=True), 1))


def _intact_offsets(request: StructSchema, response: StructSchema) -> Roots:
    request = _after(request, "topics", _own(_field("include_intact", "bool", 6)))
    return request, _after(response, "topics.partitions.leader_epoch", _own(_field("intact_offset", "int64", 6, default=-1)))


_OWN_FIELDS = {
    "ApiVersionsRequest": _own_greeting,
    "CreateTopicsRequest": _safe_replicas,
    "AlterShareGroupOffsetsRequest": _job_changes,
    "DescribeConfigsRequest": _held_bytes,
    "DescribeShareGroupOffsetsRequest": _job_queries,
    "ListOffsetsRequest": _intact_offsets,
    "ShareAcknowledgeRequest": _notes,
    "ShareFetchRequest": _share_fetch,
}


def with_own_fields(pair: Pair) -> Pair:
    """Add the tagged fields that only Chronik has (docs/formats/celery.md). Other brokers skip them, and other clients never get them."""
    request, response = pair
    if request.name not in _OWN_FIELDS:
        return pair
    asked, answered = _OWN_FIELDS[request.name](request.root, response.root)
    return replace(request, root=asked), replace(response, root=answered)
