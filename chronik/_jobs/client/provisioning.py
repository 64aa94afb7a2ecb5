"""Creates the topics of queues so that they lose no record, and keeps them usable for a consumer.

A new topic keeps everything, because no group holds its retention back yet. It gets its usual retention once a group does.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping

from chronik._jobs.settings import TOPIC_GROUP, UNREAD_MS
from chronik._kafka.client.administration import share_groups, topics
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.setup_cache import METADATA, Key
from chronik._kafka.client.errors import DENIED, RefusedError, check, ignoring
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.create_topics import CreatableTopic, CreatableTopicConfig
from chronik._kafka.protocol._generated.metadata import MetadataResponseTopic
from chronik._kafka.security.rights import on_topic

MESSAGE_BYTES_MAX = 16 << 20
UNREAD_RETENTION_MS = str(UNREAD_MS)
UNREAD = {"cleanup.policy": "delete", "retention.bytes": "-1", "retention.ms": UNREAD_RETENTION_MS}
DEAD_LETTERS = UNREAD | {"retention.ms": "-1", "max.message.bytes": str(MESSAGE_BYTES_MAX + 4096), "errors.deadletterqueue.group.enable": "true"}
DEAD_LETTER_TOPIC = "errors.deadletterqueue.topic.name"

Create = Callable[[Client, str], None]
"""Requests a topic by its name."""
Revisit = Callable[[Client, Mapping[str, str]], bool]
"""Gets the settings that a group has of its own, every few seconds. It returns True if it has nothing to do until they change."""


def topic_key(topic: str) -> Key:
    """Return the key of the settings that a consumer checks in its topic."""
    return Key("topic", topic, ("retention.ms", TOPIC_GROUP))


def find_topic(client: Client, name: str) -> MetadataResponseTopic | None:
    """Return None if it does not exist. Raises RefusedError if the user may not know."""
    found: MetadataResponseTopic = client.cached(Key(METADATA, name)) or client.metadata([name]).topics[0]
    if found.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
        return None
    check(found.error_code, f"topic {name}", needs=client.access.needs(on_topic(name, "describe")))
    return found


def request_topic(client: Client, name: str, partitions: int, config: Mapping[str, str]) -> None:
    """Create a topic unless it exists. Does not wait for its leaders. `partitions`: -1 for the brokers' default."""
    request_topics(client, partitions, {name: config})


def request_topics(client: Client, partitions: int, configs: Mapping[str, Mapping[str, str]]) -> None:
    """Do the same for several, with one request. `configs` has the settings of each by its name."""
    wanted = []
    for name, config in configs.items():
        entries = [CreatableTopicConfig(name=key, value=value) for key, value in config.items()]
        wanted.append(CreatableTopic(name=name, num_partitions=partitions, replication_factor=-1, assignments=[], configs=entries))
    topics.request_missing(client, wanted)


def ensure_topic(client: Client, name: str, create: Create) -> MetadataResponseTopic:
    """Create a topic unless it exists. Returns its metadata."""
    found = find_topic(client, name)
    if found is not None:
        return found
    create(client, name)

    def known() -> MetadataResponseTopic:
        created = find_topic(client, name)
        if created is None:
            raise RefusedError(f"topic {name} exists, but is not known everywhere yet", ErrorCode.LEADER_NOT_AVAILABLE)
        return created

    return client.retry(known)


def _may_have_mark(client: Client, topic: str) -> bool:
    """Whether the topic may still have the retention of a new one. It sends no request."""
    cached = client.cached(topic_key(topic))
    return cached is None or any((one.name, one.value) == ("retention.ms", UNREAD_RETENTION_MS) for one in cached)


class _GroupWatch:
    """Brings back the settings and the dead-letter topic of a group after they were deleted. A changed value is left to the operator."""

    def __init__(self, group: str, ensure_group: Callable[[Client], None], log: logging.Logger) -> None:
        self._group = group
        self._ensure_group = ensure_group
        self._log = log
        self.settings: dict[str, str] = {}  # those that the group itself had at the last look
        self._missing: str | None = None  # the dead-letter topic that it has warned of

    def set_up(self, client: Client) -> None:
        self._ensure_group(client)
        self.settings = self._read(client)

    def repair(self, client: Client) -> None:
        """Raises ClientError if settings cannot be restored, because jobs could be lost without them."""
        present = self._read(client)
        deleted = self.settings.keys() - present.keys()
        if deleted:
            self.set_up(client)
        else:
            self.settings = present
        restored = sorted(deleted & self.settings.keys())
        if restored:
            self._log.warning("Settings of group %s were deleted, and are set again: %s", self._group, ", ".join(restored))
        if self.settings.get(DEAD_LETTER_TOPIC):
            self._repair_dead_letters(client, self.settings[DEAD_LETTER_TOPIC])

    def _read(self, client: Client) -> dict[str, str]:
        return {row["name"]: row["value"] for row in topics.cached_settings(client, Key("group", self._group)) if row["changed"]}

    def _repair_dead_letters(self, client: Client, name: str) -> None:
        """Without their topic they only wait, so the consumer goes on in any case."""
        found = client.cached(Key(METADATA, name)) or client.metadata([name], at_controller=True).topics[0]
        if found.error_code != ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
            self._missing = None
            return
        if name == self._missing:
            return
        if self._maybe_create(client, name):
            self._log.warning("Topic %s was deleted, and is created again for the dead letters of group %s", name, self._group)
            return
        self._missing = name
        settings = " ".join(f"{key}={value}" for key, value in DEAD_LETTERS.items())
        self._log.warning("Dead letters of group %s wait for their topic. Create %s with the settings %s", self._group, name, settings)

    def _maybe_create(self, client: Client, name: str) -> bool:
        """It does not if an operator has named the topic, or a right is missing."""
        with ignoring(*DENIED):
            self._ensure_group(client)
        return find_topic(client, name) is not None


class Provisioner:
    """Keeps the topics and the group of one consumer usable, also after they were deleted or the cluster was replaced. It is a `Prepare`.

    `ensure_group` gives the group its settings. A topic that the group holds gets `retention_ms`, or with None the brokers' default.
    """

    def __init__(
        self,
        group: str,
        create: Create,
        ensure_group: Callable[[Client], None],
        retention_ms: str | None,
        log: logging.Logger,
        revisit: Revisit | None = None,
    ) -> None:
        self._revisit = revisit
        self._group = group
        self._create = create
        self._retention_ms = retention_ms
        self._log = log
        self._checked: dict[str, bytes] = {}
        self._group_watch = _GroupWatch(group, ensure_group, log)
        self._bounded: set[bytes] = set()

    def __call__(self, client: Client, ids: Mapping[str, bytes | None]) -> bool:
        existing = {name: topic_id for name, topic_id in ids.items() if topic_id is not None}
        for name in ids.keys() - existing.keys():
            ensure_topic(client, name, self._create)
        if not existing.items() <= self._checked.items():
            self._group_watch.set_up(client)
            self._note_ids(existing)
            return False  # the group has yet to begin
        self._group_watch.repair(client)
        is_content = self._revisit is None or self._revisit(client, self._group_watch.settings)
        unbounded = {name: topic_id for name, topic_id in existing.items() if topic_id not in self._bounded}
        if unbounded:
            self._bound_retention(client, unbounded)
        return is_content and self._bounded.issuperset(ids.values())

    def _note_ids(self, ids: Mapping[str, bytes]) -> None:
        for name, topic_id in ids.items():
            if self._checked.get(name, topic_id) != topic_id:
                advice = "To delete a topic for good, first stop those who send to it or handle it"
                self._log.warning("Topic %s was deleted and created again; group %s goes on with the new one. %s", name, self._group, advice)
        self._checked.update(ids)

    def _bound_retention(self, client: Client, ids: Mapping[str, bytes]) -> None:
        """Finished records may be deleted once the group holds the others."""
        try:
            marked = {name: topic_id for name, topic_id in ids.items() if _may_have_mark(client, name)}
            self._bounded.update(topic_id for name, topic_id in ids.items() if name not in marked)
            begun = share_groups.positions(client, self._group) if marked else {}
            for name, topic_id in marked.items():
                if all((name, one.partition_index) in begun for one in client.topic(name).partitions):
                    self._replace_mark(client, name)
                    self._bounded.add(topic_id)
        except RefusedError as error:
            if error.code not in DENIED:
                raise
            self._bounded.update(ids.values())
            self._log.warning(
                "Finished records may be kept forever: %s. Allow DESCRIBE_CONFIGS and ALTER_CONFIGS on the topic, or set retention.ms", error
            )

    def _replace_mark(self, client: Client, topic: str) -> None:
        present = {row["name"]: row["value"] for row in topics.settings(client, "topic", topic)}
        if present["retention.ms"] != UNREAD_RETENTION_MS:
            return
        if self._retention_ms is None:
            topics.change_settings(client, "topic", topic, {}, unset=["retention.ms"])
        else:
            topics.change_settings(client, "topic", topic, {"retention.ms": self._retention_ms})
