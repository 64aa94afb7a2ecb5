"""Creates the topics of Celery, and gives its share group the settings that lose no task."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from chronik._celery import log
from chronik._celery.settings import Names, warn_once
from chronik._jobs.client import provisioning
from chronik._jobs.client.group_setup import COPIES_RECORD, DELIVERY_LIMIT, KEEPS_JOBS, REDELIVERY_BACKOFF, GroupSetup
from chronik._jobs.client.provisioning import DEAD_LETTER_TOPIC, DEAD_LETTERS, MESSAGE_BYTES_MAX, UNREAD, request_topic
from chronik._jobs.dead_letters import LETTER_HOLD
from chronik._jobs.settings import KEEPS_FAILED
from chronik._kafka.client.administration import topics
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import DENIED, RefusedError, UnsupportedApiError, ignoring
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.metadata import MetadataResponseTopic

MESSAGES_PARTITIONS = 8
RETENTION_MS = str(86_400_000)

_LOG = UNREAD | {"max.message.bytes": str(MESSAGE_BYTES_MAX)}
_QUEUE = _LOG | {"segment.ms": RETENTION_MS}
_MESSAGES = _LOG | {"retention.ms": "3600000", "segment.ms": "600000", "retention.bytes": str(256 << 20), "segment.bytes": str(64 << 20)}
_BINDINGS = {"cleanup.policy": "compact"}
_FAILED_TASKS = DEAD_LETTERS | {
    "retention.ms": str(30 * 86_400_000),
    "retention.bytes": str(1 << 30),
    "segment.ms": RETENTION_MS,
    "segment.bytes": str(64 << 20),
}
"""The dead-letter topic of a group that keeps failed tasks. Its limits delete open letters, too, so that a broken task cannot fill the disks."""
_NEEDED = {"share.auto.offset.reset": "earliest"} | KEEPS_JOBS
_PREFERRED = {DELIVERY_LIMIT: "7", REDELIVERY_BACKOFF: "1000", "share.partition.max.record.locks": "4000"}
"""Seven deliveries are six attempts, because the last one reports the failure."""
_LIMIT_OF_0_4 = "6"
DELIVERIES_MIN = 3
"""With a lower limit, the last delivery may be the first attempt."""


def ensure_topic(client: Client, names: Names, name: str) -> MetadataResponseTopic:
    """Create a topic unless it exists. Returns its metadata."""
    return provisioning.ensure_topic(client, name, partial(create_topic, names))


def create_topic(names: Names, client: Client, name: str) -> None:
    """A queue names the group, so that its tasks show as lag before a worker reads it. That needs a finalized 0.5.0."""
    special = {names.messages: _MESSAGES, names.bindings: _BINDINGS, names.dead_letters: DEAD_LETTERS}
    if name in special:
        request_topic(client, name, MESSAGES_PARTITIONS if name == names.messages else 1, special[name])
        return
    with ignoring(ErrorCode.INVALID_CONFIG):
        request_topic(client, name, 1, _QUEUE | {"share.group.id": names.group})
        return
    request_topic(client, name, 1, _QUEUE)


def ensure_group(client: Client, names: Names) -> None:
    """Settings that an operator has changed stay, unless they would lose tasks."""
    group = GroupSetup(client, names.group)
    if not all(map(group.knows, _NEEDED)):
        raise UnsupportedApiError("these brokers cannot keep the tasks of Celery; it needs Chronik 0.3.0 or later")
    begins_to_keep = _may_begin_to_keep(client, group)
    if begins_to_keep or _keeps_in_own_topic(group):
        provisioning.ensure_topic(client, group.dead_letters, partial(request_topic, partitions=1, config=_FAILED_TASKS))
    group.ensure_dead_letters()
    needed = group.differing(_NEEDED)
    if begins_to_keep:
        needed |= group.unset({KEEPS_FAILED: "true"})
    if not group.is_set(DEAD_LETTER_TOPIC):
        needed |= {DEAD_LETTER_TOPIC: group.dead_letters, COPIES_RECORD: "true"}
    is_new_to_this_version = not group.is_set(REDELIVERY_BACKOFF)
    if not needed and not is_new_to_this_version:
        return
    preferred = group.unset(_PREFERRED)
    if is_new_to_this_version and group.value(DELIVERY_LIMIT) == _LIMIT_OF_0_4:
        preferred[DELIVERY_LIMIT] = _PREFERRED[DELIVERY_LIMIT]
    try:
        group.apply(needed | preferred)
    except RefusedError as error:
        if error.code not in DENIED:  # the brokers have narrower bounds; the backoff has none
            group.apply(needed | group.unset({REDELIVERY_BACKOFF: _PREFERRED[REDELIVERY_BACKOFF]}))
        elif needed:
            raise
        else:
            warn_once(f"a requeued task comes back at once, and may have only four attempts; {error.message}")


def _may_begin_to_keep(client: Client, group: GroupSetup) -> bool:
    """Return whether the group is new, and can keep failed tasks within a bound. Each earlier worker has named its dead-letter topic."""
    if not group.knows(KEEPS_FAILED) or group.is_set(KEEPS_FAILED) or group.is_set(DEAD_LETTER_TOPIC):
        return False
    with ignoring(*DENIED, ErrorCode.UNSUPPORTED_VERSION, ErrorCode.INVALID_CONFIG):  # the upgrade to 0.7.0 may not be finalized
        topics.change_settings(client, "group", group.name, {KEEPS_FAILED: "true"}, validate_only=True)
        return provisioning.find_topic(client, group.dead_letters) is None or _is_bounded(client, group.dead_letters)
    return False


def _is_bounded(client: Client, dead_letters: str) -> bool:
    rows = {row["name"]: row for row in topics.settings(client, "topic", dead_letters)}
    has_own_limit = rows["retention.bytes"]["changed"] and rows["retention.bytes"]["value"] != "-1"
    return bool(has_own_limit and rows[LETTER_HOLD]["value"].lower() != "true")


def _keeps_in_own_topic(group: GroupSetup) -> bool:
    """Return whether the group already keeps failed tasks in the topic that workers create. It needs its bound again after it was deleted."""
    is_named = group.is_set(DEAD_LETTER_TOPIC) and group.has_default_dead_letters
    return is_named and group.knows(KEEPS_FAILED) and group.value(KEEPS_FAILED).lower() == "true"


class Provisioner:
    """Keeps the queues of one consumer usable, and follows the limit of deliveries. It is the consumer's `Prepare`."""

    def __init__(self, names: Names) -> None:
        self._names = names
        self._keep_topics = provisioning.Provisioner(names.group, partial(create_topic, names), partial(ensure_group, names=names), RETENTION_MS, log)
        self._deliveries_max = 0

    def is_last(self, delivery: int) -> bool:
        """Whether a task has used up its attempts, by the group's settings of a few seconds ago."""
        return DELIVERIES_MIN <= self._deliveries_max <= delivery

    def is_beyond_limit(self, delivery: int) -> bool:
        return 0 < self._deliveries_max < delivery

    def __call__(self, client: Client, ids: Mapping[str, bytes | None]) -> None:
        self._keep_topics(client, ids)
        self.read_limit(client)

    def read_limit(self, client: Client) -> None:
        self._deliveries_max = int(GroupSetup(client, self._names.group).value(DELIVERY_LIMIT))
        if self._deliveries_max < DELIVERIES_MIN:
            warn_once(f"callers do not learn of dead tasks; raise {DELIVERY_LIMIT} of the group {self._names.group} to {DELIVERIES_MIN} or more")
