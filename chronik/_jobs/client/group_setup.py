"""Gives a share group the settings and the dead-letter topic with which it loses no job."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping, Sequence

from chronik._jobs.client.provisioning import DEAD_LETTER_TOPIC, DEAD_LETTERS, ensure_topic, request_topics
from chronik._jobs.dead_letters import LETTER_HOLD
from chronik._kafka.client.administration import topics
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.setup_cache import METADATA, Key
from chronik._kafka.client.errors import DENIED, RefusedError, ignoring
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from chronik._kafka.security.acls import Operation
from chronik._kafka.security.rights import grant_command, on_group

log = logging.getLogger("chronik")

DELIVERY_LIMIT = "share.delivery.count.limit"
REDELIVERY_BACKOFF = "share.redelivery.backoff.ms"
COPIES_RECORD = "errors.deadletterqueue.copy.record.enable"
KEEPS_JOBS = {"share.retention.hold.enable": "true", "share.renew.acknowledge.enable": "true"}


class GroupSetup:
    """Reads the settings of one share group once, and changes them. Raises ClientError.

    A front end chooses its changes with `differing` and `unset`, and then calls `apply`.
    """

    def __init__(self, client: Client, group: str) -> None:
        self.dead_letters = f"dlq.{group}"
        self._client = client
        self.name = group
        self._is_cached = client.cached(Key("group", group)) is not None
        self._rows = _by_name(topics.cached_settings(client, Key("group", group)))

    def knows(self, name: str) -> bool:
        return name in self._rows

    def value(self, name: str) -> str:
        return str(self._rows[name]["value"])

    def is_set(self, name: str) -> bool:
        """Whether the group has a value of its own."""
        return bool(self._rows[name]["changed"])

    def differing(self, needed: Mapping[str, str]) -> dict[str, str]:
        """Return the changes for settings that must have these values."""
        return {name: value for name, value in needed.items() if self.value(name).lower() != value}

    def unset(self, defaults: Mapping[str, str]) -> dict[str, str]:
        """Return the changes for settings whose value an operator may choose."""
        if self._is_cached and not all(map(self.is_set, defaults)):  # an operator may have chosen meanwhile
            self._rows = _by_name(topics.settings(self._client, "group", self.name))
            self._is_cached = False
        return {name: value for name, value in defaults.items() if not self.is_set(name)}

    @property
    def has_default_dead_letters(self) -> bool:
        """Whether no operator has named another topic for them."""
        return not self.is_set(DEAD_LETTER_TOPIC) or self.value(DEAD_LETTER_TOPIC) == self.dead_letters

    def ensure_dead_letters(self) -> None:
        """Create their topic, unless an operator has named another."""
        if self.has_default_dead_letters:
            ensure_topic(self._client, self.dead_letters, create_dead_letters)
            if _may_configure(self._client, self.dead_letters):
                self._maybe_let_closed_letters_expire()

    def _maybe_let_closed_letters_expire(self) -> None:
        """A topic from before 0.6.0 keeps everything. It gets the brokers' retention together with the hold, which they refuse during an upgrade."""
        try:
            may_be_old = _keeps_closed_letters(topics.cached_settings(self._client, expiry_key(self.dead_letters)))
            if may_be_old and _keeps_closed_letters(topics.settings(self._client, "topic", self.dead_letters)):
                topics.change_settings(self._client, "topic", self.dead_letters, {LETTER_HOLD: "true"}, unset=["retention.ms"])
        except RefusedError as error:
            log.info("%s keeps resent and discarded letters for now: %s", self.dead_letters, error)

    def apply(self, changes: dict[str, str]) -> None:
        """If the user lacks the right, the error has the command for an operator."""
        if changes:
            self._change(changes, topics.SET, result=changes)

    def replace_items(self, name: str, old: Sequence[str], new: Sequence[str]) -> None:
        """Change a list, and keep the items that others add meanwhile. The new ones come first, so that no moment is without any."""
        kept = [item for item in self.value(name).split(",") if item and item not in old]
        result = {name: ",".join([*kept, *new])}
        if new:
            self._change({name: ",".join(new)}, topics.APPEND, result)
        outdated = [item for item in old if item not in new]
        if outdated:
            self._change({name: ",".join(outdated)}, topics.SUBTRACT, result)

    def _change(self, changes: Mapping[str, str], operation: int, result: Mapping[str, str]) -> None:
        try:
            topics.change_settings(self._client, "group", self.name, changes, operation=operation)
        except RefusedError as error:
            if error.code not in DENIED:
                raise
            grant = grant_command(self._client.access.user, on_group(self.name, "alter-configs"))
            advice = f"allow ALTER_CONFIGS on the group with `{grant}`, or run `{self.command(result)}`"
            raise RefusedError(f"settings of group {self.name}", error.code, advice) from None

    def command(self, changes: Mapping[str, str]) -> str:
        pairs = " ".join(f"{name}={value}" for name, value in changes.items())
        return f"chronik config set group {self.name} {pairs}"


def expiry_key(dead_letters: str) -> Key:
    return Key("topic", dead_letters, ("retention.ms", "retention.bytes", LETTER_HOLD))


def _keeps_closed_letters(settings: Iterable[topics.Row]) -> bool:
    rows = _by_name(settings)
    keeps_everything = rows["retention.ms"]["value"] == rows["retention.bytes"]["value"] == "-1"
    return keeps_everything and LETTER_HOLD in rows and not rows[LETTER_HOLD]["changed"]


def _by_name(rows: Iterable[topics.Row]) -> dict[str, topics.Row]:
    return {row["name"]: row for row in rows}


def own_settings(client: Client, group: str) -> list[str]:
    return [row["name"] for row in topics.settings(client, "group", group) if row["source"] == "group"]


def remove_settings(client: Client, group: str, validate_only: bool = False) -> None:
    """Unset all settings of a deleted group, so that it no longer counts among the groups that have some."""
    names = own_settings(client, group)
    if names:
        topics.change_settings(client, "group", group, {}, names, validate_only)


def create_dead_letters(client: Client, *names: str) -> None:
    """Where the brokers cannot hold open letters yet, the topic keeps everything."""
    expiring = {key: value for key, value in DEAD_LETTERS.items() if key != "retention.ms"}
    with ignoring(ErrorCode.INVALID_CONFIG):
        request_topics(client, 1, dict.fromkeys(names, expiring | {LETTER_HOLD: "true"}))
        return
    request_topics(client, 1, dict.fromkeys(names, DEAD_LETTERS))


def _may_configure(client: Client, topic: str) -> bool:
    """A worker does not need this right. Trying it would put a refusal into the audit log at each start."""
    request = MetadataRequest(topics=[MetadataRequestTopic(name=topic)], allow_auto_topic_creation=False, include_topic_authorized_operations=True)
    found = client.cached(Key(METADATA, topic)) or client.retry(lambda: client.any().ask(request, MetadataResponse)).topics[0]
    return bool(found.topic_authorized_operations & (1 << Operation.ALTER_CONFIGS))
