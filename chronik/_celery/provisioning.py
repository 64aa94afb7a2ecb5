"""Creates the topics of Celery, and gives its share group the settings that lose no task."""

from __future__ import annotations

from collections.abc import Mapping

from chronik._celery import log
from chronik._celery.settings import Names
from chronik._kafka.client.administration import share_groups, topics
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import DENIED, RefusedError, UnsupportedApiError, check
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.metadata import MetadataResponseTopic

MESSAGE_BYTES_MAX = 16 << 20
MESSAGES_PARTITIONS = 8
UNREAD_RETENTION_MS = str(100 * 365 * 86_400_000)
"""Marks a queue that no worker has read. Until then no group holds its retention back."""
RETENTION_MS = str(86_400_000)

_LOG = {"cleanup.policy": "delete", "max.message.bytes": str(MESSAGE_BYTES_MAX), "retention.bytes": "-1"}
_QUEUE = _LOG | {"retention.ms": UNREAD_RETENTION_MS, "segment.ms": RETENTION_MS}
_DEAD_LETTERS = _LOG | {"retention.ms": "-1", "max.message.bytes": str(MESSAGE_BYTES_MAX + 4096), "errors.deadletterqueue.group.enable": "true"}
_MESSAGES = _LOG | {"retention.ms": "3600000", "segment.ms": "600000", "retention.bytes": str(256 << 20), "segment.bytes": str(64 << 20)}
_BINDINGS = {"cleanup.policy": "compact"}
_NEEDED = {"share.auto.offset.reset": "earliest", "share.retention.hold.enable": "true", "share.renew.acknowledge.enable": "true"}
_PREFERRED = {"share.delivery.count.limit": "6", "share.partition.max.record.locks": "4000"}
"""Six deliveries are five attempts at least, because the first counts even if the task was only prefetched."""


def find_topic(client: Client, name: str) -> MetadataResponseTopic | None:
    """None if it does not exist. Raises RefusedError if the user may not know."""
    found = client.metadata([name]).topics[0]
    if found.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
        return None
    check(found.error_code, f"topic {name}")
    return found


def ensure_topic(client: Client, names: Names, name: str) -> MetadataResponseTopic:
    """Create a topic unless it exists. Returns its metadata."""
    found = find_topic(client, name)
    if found is not None:
        return found
    special = {names.messages: _MESSAGES, names.bindings: _BINDINGS, names.dead_letters: _DEAD_LETTERS}
    try:
        topics.create(client, name, MESSAGES_PARTITIONS if name == names.messages else 1, -1, special.get(name, _QUEUE))
    except RefusedError as error:
        if error.code != ErrorCode.TOPIC_ALREADY_EXISTS:
            raise

    def known() -> MetadataResponseTopic:
        created = find_topic(client, name)
        if created is None:
            raise RefusedError(f"topic {name} exists, but is not known everywhere yet", ErrorCode.LEADER_NOT_AVAILABLE)
        return created

    return client.retry(known)


def ensure_group(client: Client, names: Names) -> None:
    """Settings that an operator has changed stay, unless they would lose tasks."""
    present = {row["name"]: row for row in topics.settings(client, "group", names.group)}
    if not present.keys() >= _NEEDED.keys():
        raise UnsupportedApiError("these brokers cannot keep the tasks of Celery; it needs Chronik 0.3.0 or later")
    missing = {name: value for name, value in _NEEDED.items() if str(present[name]["value"]).lower() != value}
    if not present["errors.deadletterqueue.topic.name"]["changed"]:
        missing |= {"errors.deadletterqueue.topic.name": names.dead_letters, "errors.deadletterqueue.copy.record.enable": "true"}
    if missing.get("errors.deadletterqueue.topic.name", present["errors.deadletterqueue.topic.name"]["value"]) == names.dead_letters:
        ensure_topic(client, names, names.dead_letters)
    if not missing:
        return
    preferred = {name: value for name, value in _PREFERRED.items() if not present[name]["changed"]}
    try:
        topics.change_settings(client, "group", names.group, missing | preferred)
    except RefusedError as error:
        if error.code in DENIED:
            command = " ".join((f"kraft-ctl config set group {names.group}", *(f"{name}={value}" for name, value in (missing | preferred).items())))
            raise RefusedError(f"settings of group {names.group}", error.code, f"allow ALTER_CONFIGS on the group, or run: {command}") from None
        topics.change_settings(client, "group", names.group, missing)  # the brokers have narrower bounds


class Upkeep:
    """Keeps the queues of one consumer usable, also after they were deleted or the cluster was replaced. It is the consumer's `Prepare`."""

    def __init__(self, names: Names) -> None:
        self._names = names
        self._checked: set[bytes] = set()
        self._bounded: set[bytes] = set()

    def __call__(self, client: Client, ids: Mapping[str, bytes | None]) -> None:
        existing = {name: topic_id for name, topic_id in ids.items() if topic_id is not None}
        for name in ids.keys() - existing.keys():
            ensure_topic(client, self._names, name)
        if not self._checked.issuperset(existing.values()):
            ensure_group(client, self._names)
            self._checked = set(existing.values())
            return  # the group has yet to begin
        unbounded = {name: topic_id for name, topic_id in existing.items() if topic_id not in self._bounded}
        if unbounded:
            self._bound_retention(client, unbounded)

    def _bound_retention(self, client: Client, ids: Mapping[str, bytes]) -> None:
        """Finished tasks may be deleted once the group holds the others."""
        try:
            begun = share_groups.positions(client, self._names.group)
            for name, topic_id in ids.items():
                if all((name, one.partition_index) in begun for one in client.topic(name).partitions):
                    _replace_mark(client, name)
                    self._bounded.add(topic_id)
        except RefusedError as error:
            if error.code not in DENIED:
                raise
            self._bounded.update(ids.values())
            log.warning("Finished tasks may be kept forever: %s. Allow DESCRIBE_CONFIGS and ALTER_CONFIGS on the queues, or set retention.ms", error)


def _replace_mark(client: Client, topic: str) -> None:
    present = {row["name"]: row["value"] for row in topics.settings(client, "topic", topic)}
    if present["retention.ms"] == UNREAD_RETENTION_MS:
        topics.change_settings(client, "topic", topic, {"retention.ms": RETENTION_MS})
