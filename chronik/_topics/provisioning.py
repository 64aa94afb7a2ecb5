"""The settings with which topics, groups and dead letters are created."""

from __future__ import annotations

import logging
from typing import NamedTuple

from chronik._kafka.client.administration import topics
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import DENIED, RefusedError, UnsupportedApiError
from chronik._kafka.client.queues.provisioning import DEAD_LETTERS, UNREAD, ensure_topic, request_topic

log = logging.getLogger("chronik")

_ORDER = "share.key.order.enable"
_LIMIT = "share.delivery.count.limit"
_DEAD_LETTERS = "errors.deadletterqueue.topic.name"
_DEFAULTS = {
    "share.auto.offset.reset": "earliest",
    "share.isolation.level": "read_committed",
    "share.redelivery.backoff.ms": "1000",
    "errors.deadletterqueue.copy.record.enable": "true",
}
"""They are set unless an operator has chosen a value. The backoff acts after a crash: a handler that fails names its own."""
_NEEDED = {"share.retention.hold.enable": "true", "share.renew.acknowledge.enable": "true"}


class GroupPlan(NamedTuple):
    """What a handler needs of its group."""

    name: str
    attempts: int
    is_ordered: bool


def create_topic(client: Client, name: str) -> None:
    request_topic(client, name, -1, UNREAD)


def ensure_group(plan: GroupPlan, client: Client) -> None:
    """It never takes away what another handler of the group may need: the order, or attempts. Raises ClientError."""
    present = {row["name"]: row for row in topics.settings(client, "group", plan.name)}
    if _ORDER not in present:
        raise UnsupportedApiError("handlers need brokers of Chronik 0.5.0 or later")
    own_dead_letters = f"dlq.{plan.name}"
    needed = _NEEDED | ({_ORDER: "true"} if plan.is_ordered else {})
    changes = {name: value for name, value in needed.items() if str(present[name]["value"]).lower() != value}
    changes |= {name: value for name, value in (_DEFAULTS | {_DEAD_LETTERS: own_dead_letters}).items() if not present[name]["changed"]}
    limit = int(present[_LIMIT]["value"])
    if limit < plan.attempts or not present[_LIMIT]["changed"]:  # a default is that of one node, and the leader may have another
        changes[_LIMIT] = str(max(limit, plan.attempts))
    if changes.get(_DEAD_LETTERS, present[_DEAD_LETTERS]["value"]) == own_dead_letters:
        ensure_topic(client, own_dead_letters, _create_dead_letters)
    if changes:
        _change_group(client, plan.name, changes)
    if not plan.is_ordered and str(present[_ORDER]["value"]).lower() == "true":
        command = f"kraft-ctl config set group {plan.name} {_ORDER}=false"
        log.warning("Group %s keeps the order of keys, also for a handler without ordered=True. To end that, run: %s", plan.name, command)


def _create_dead_letters(client: Client, name: str) -> None:
    request_topic(client, name, 1, DEAD_LETTERS)


def _change_group(client: Client, group: str, changes: dict[str, str]) -> None:
    try:
        topics.change_settings(client, "group", group, changes)
    except RefusedError as error:
        if error.code in DENIED:
            command = " ".join((f"kraft-ctl config set group {group}", *(f"{name}={value}" for name, value in changes.items())))
            raise RefusedError(f"settings of group {group}", error.code, f"allow ALTER_CONFIGS on the group, or run `{command}`") from None
        if _LIMIT in (error.message or ""):
            advice = "lower it, or raise group.share.max.delivery.count.limit of the brokers"
            raise RefusedError(f"attempts={changes[_LIMIT]} in group {group}", error.code, f"{error.message}; {advice}") from None
        raise
