"""The settings with which topics, groups and dead letters are created."""

from __future__ import annotations

import logging
from typing import NamedTuple

from chronik._jobs.client.group_setup import COPIES_RECORD, DELIVERY_LIMIT, KEEPS_JOBS, REDELIVERY_BACKOFF, GroupSetup
from chronik._jobs.client.provisioning import DEAD_LETTER_TOPIC, UNREAD, request_topic
from chronik._jobs.settings import KEY_ORDER
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import DENIED, RefusedError, UnsupportedApiError
from chronik._topics.limits import Limits, declare_limits

log = logging.getLogger("chronik")

_DELIVERIES_ALLOWED = 10
"""Brokers accept this limit by default. It binds handlers only until the upgrade to 0.6.0 is finalized."""
_DEFAULTS = {
    "share.auto.offset.reset": "earliest",
    "share.isolation.level": "read_committed",
    REDELIVERY_BACKOFF: "1000",
    COPIES_RECORD: "true",
}
"""They are set unless an operator has chosen a value. The backoff acts after a crash: a handler that fails names its own."""


class GroupPlan(NamedTuple):
    """What a handler needs of its group."""

    name: str
    attempts: int | None
    is_ordered: bool
    limits: Limits = Limits()


def create_topic(client: Client, name: str) -> None:
    request_topic(client, name, -1, UNREAD)


def ensure_group(plan: GroupPlan, topic: str, client: Client) -> int:
    """Returns its limit of deliveries. It never takes away what another handler of the group may need. Raises ClientError."""
    group = GroupSetup(client, plan.name)
    if not group.knows(KEY_ORDER):
        raise UnsupportedApiError("handlers need brokers of Chronik 0.5.0 or later")
    group.ensure_dead_letters()
    declare_limits(group, topic, plan.limits)
    changes = _changes(group, plan)
    try:
        group.apply(changes)
    except RefusedError as error:
        if error.code in DENIED or DELIVERY_LIMIT not in (error.message or ""):
            raise
        changes[DELIVERY_LIMIT] = group.value(DELIVERY_LIMIT)
        group.apply(changes)
    if not plan.is_ordered and group.value(KEY_ORDER).lower() == "true":
        command = group.command({KEY_ORDER: "false"})
        log.warning("Group %s keeps the order of keys, also for a handler without ordered=True. To end that, run: %s", plan.name, command)
    return int(changes.get(DELIVERY_LIMIT, group.value(DELIVERY_LIMIT)))


def _changes(group: GroupSetup, plan: GroupPlan) -> dict[str, str]:
    changes = group.differing(KEEPS_JOBS)
    if plan.is_ordered:
        changes |= group.differing({KEY_ORDER: "true"})
    changes |= group.unset(_DEFAULTS | {DEAD_LETTER_TOPIC: group.dead_letters})
    limit = int(group.value(DELIVERY_LIMIT))
    wanted = min(plan.attempts or _DELIVERIES_ALLOWED, _DELIVERIES_ALLOWED)
    if limit < wanted or not group.is_set(DELIVERY_LIMIT):  # a default is that of one node, and the leader may have another
        changes[DELIVERY_LIMIT] = str(max(limit, wanted))
    return changes
