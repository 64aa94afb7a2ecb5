"""Creates the topics of Celery, and gives its share group the settings that lose no task."""

from __future__ import annotations

from collections.abc import Mapping

from chronik._celery import log
from chronik._celery.settings import Names, warn_once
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
_LIMIT, _BACKOFF = "share.delivery.count.limit", "share.redelivery.backoff.ms"
_PREFERRED = {_LIMIT: "7", _BACKOFF: "1000", "share.partition.max.record.locks": "4000"}
"""Seven deliveries are five attempts at least: the first counts even if the task was only prefetched, and the last reports its failure."""
_LIMIT_OF_0_4 = "6"
DELIVERIES_MIN = 3
"""With a lower limit, the last delivery may be the first attempt."""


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
        if name in special:
            topics.create(client, name, MESSAGES_PARTITIONS if name == names.messages else 1, -1, special[name])
        else:
            _create_queue(client, names, name)
    except RefusedError as error:
        if error.code != ErrorCode.TOPIC_ALREADY_EXISTS:
            raise

    def known() -> MetadataResponseTopic:
        created = find_topic(client, name)
        if created is None:
            raise RefusedError(f"topic {name} exists, but is not known everywhere yet", ErrorCode.LEADER_NOT_AVAILABLE)
        return created

    return client.retry(known)


def _create_queue(client: Client, names: Names, name: str) -> None:
    """The topic names the group, so that its tasks show as lag before a worker reads it. That needs a finalized 0.5.0."""
    try:
        topics.create(client, name, 1, -1, _QUEUE | {"share.group.id": names.group})
    except RefusedError as error:
        if error.code != ErrorCode.INVALID_CONFIG:
            raise
        topics.create(client, name, 1, -1, _QUEUE)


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
    is_new_to_this_version = not present[_BACKOFF]["changed"]
    if not missing and not is_new_to_this_version:
        return
    preferred = {name: value for name, value in _PREFERRED.items() if not present[name]["changed"]}
    if is_new_to_this_version and str(present[_LIMIT]["value"]) == _LIMIT_OF_0_4:
        preferred[_LIMIT] = _PREFERRED[_LIMIT]
    _change_group(client, names.group, missing, preferred)


def _change_group(client: Client, group: str, needed: dict[str, str], preferred: dict[str, str]) -> None:
    try:
        topics.change_settings(client, "group", group, needed | preferred)
    except RefusedError as error:
        if error.code not in DENIED:  # the brokers have narrower bounds; the backoff has none
            topics.change_settings(client, "group", group, needed | {name: value for name, value in preferred.items() if name == _BACKOFF})
            return
        command = " ".join((f"kraft-ctl config set group {group}", *(f"{name}={value}" for name, value in (needed | preferred).items())))
        advice = f"allow ALTER_CONFIGS on the group, or run: {command}"
        if needed:
            raise RefusedError(f"settings of group {group}", error.code, advice) from None
        warn_once(f"a requeued task comes back at once, and may have only four attempts; {advice}")


class Upkeep:
    """Keeps the queues of one consumer usable, also after they were deleted or the cluster was replaced. It is the consumer's `Prepare`."""

    def __init__(self, names: Names) -> None:
        self._names = names
        self._checked: set[bytes] = set()
        self._bounded: set[bytes] = set()
        self._deliveries_max = 0

    def is_last(self, delivery: int) -> bool:
        """Whether a task has used up its attempts, by the group's settings of a few seconds ago."""
        return DELIVERIES_MIN <= self._deliveries_max <= delivery

    def __call__(self, client: Client, ids: Mapping[str, bytes | None]) -> None:
        self._keep_topics(client, ids)
        self._deliveries_max = next(int(row["value"]) for row in topics.settings(client, "group", self._names.group) if row["name"] == _LIMIT)
        if self._deliveries_max < DELIVERIES_MIN:
            warn_once(f"callers do not learn of dead tasks; raise {_LIMIT} of the group {self._names.group} to {DELIVERIES_MIN} or more")

    def _keep_topics(self, client: Client, ids: Mapping[str, bytes | None]) -> None:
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
