"""The settings with which topics, groups and dead letters are created."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from chronik._jobs.client.group_setup import (
    COPIES_RECORD,
    DELIVERY_LIMIT,
    KEEPS_JOBS,
    REDELIVERY_BACKOFF,
    GroupSetup,
    create_dead_letters,
    expiry_key,
)
from chronik._jobs.client.provisioning import DEAD_LETTER_TOPIC, UNREAD, request_topics, topic_key
from chronik._jobs.settings import KEY_ORDER
from chronik._kafka.client.administration.prefetching import prefetch, prefetch_coordinators
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.setup_cache import METADATA, Key
from chronik._kafka.client.errors import DENIED, ClientError, RefusedError, UnsupportedApiError
from chronik._topics.limits import Limits, declare_limits

log = logging.getLogger("chronik")

TOPICS_IN_CREATION = 25
"""One request creates so many."""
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


class Needs(NamedTuple):
    """The set-up of one worker needs these."""

    topic: str
    group: str
    create: Callable[..., None]
    """It takes a client, and the names of any number of such topics."""


def create_topic(client: Client, *names: str) -> None:
    request_topics(client, -1, dict.fromkeys(names, UNREAD))


def prepare_together(client: Client, needs: Sequence[Needs]) -> None:
    """Create the missing topics of many workers, and read all that their set-up reads into the cache. Raises ClientError.

    It only saves requests. Each worker still checks its own topic and group afterwards, and gets its own errors.
    """
    cache = client.cache.setup
    groups = {one.group for one in needs}
    cache.want(Key("group", group) for group in groups)
    cache.want(key for one in needs for key in (Key(METADATA, one.topic), topic_key(one.topic)))
    if prefetch(client) is None:
        return
    readable = [GroupSetup(client, group) for group in groups if client.cached(Key("group", group))]
    dead_letters = [group.dead_letters for group in readable if group.has_default_dead_letters]
    cache.want(key for name in dead_letters for key in (Key(METADATA, name), expiry_key(name)))
    prefetch(client)
    creators = dict.fromkeys(dead_letters, create_dead_letters) | {one.topic: one.create for one in needs}
    missing = {name: create for name, create in creators.items() if client.cached(Key(METADATA, name)) is None}
    if missing:
        _create_all(client, missing)
        prefetch(client)
    prefetch_coordinators(client, groups)


def _create_all(client: Client, creators: Mapping[str, Callable[..., None]]) -> None:
    """It gives up at the first failure, and leaves the rest to the workers."""
    with suppress(ClientError):
        for create in set(creators.values()):
            names = [name for name, own in creators.items() if own is create]
            for first in range(0, len(names), TOPICS_IN_CREATION):
                create(client, *names[first : first + TOPICS_IN_CREATION])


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
