"""Generated requests of every API and version, from clients without the rights: nothing changes, and nothing hidden is shown."""

from __future__ import annotations

import asyncio
from random import Random
from typing import Any

import pytest

from broker.security.acls import EVERYBODY, EVERYTHING
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.security.acls import Acl, Operation, Pattern, Permission, Resource
from tests.fuzz.typed import SERVED, Typed, typed
from tests.fuzz.values import GROUPS, INTERNAL, SCRATCH, STABLE, Known
from tests.unit.handlers.fakes import Client
from tests.unit.handlers.group_world import GroupWorld
from tests.unit.handlers.rights import ask

pytestmark = pytest.mark.medium

OPEN = {17, 18, 36}
HIDDEN = "hidden"
"""A topic that no request names. Some have its id."""


def allow(resource: Resource, name: str) -> Acl:
    return Acl(resource, name, Pattern.LITERAL, EVERYBODY, EVERYTHING, Operation.ALL, Permission.ALLOW)


async def world_with(*acls: Acl) -> GroupWorld:
    """All groups have an offset of the hidden topic."""
    world = GroupWorld()
    world.broker.transactions.failure = KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
    for name in (*STABLE[1:], *SCRATCH, HIDDEN):
        world.broker.add_topic(name)
    world.enforce(*acls)
    for group in GROUPS:
        commit = {"group_id": group, "topics": [{"name": HIDDEN, "partitions": [{"partition_index": 0}]}]}
        assert (await ask(world, 8, commit, 9, "admin")).topics[0].partitions[0].error_code == 0
    return world


def state(world: GroupWorld, apart_from: str = "") -> list[Any]:
    """Everything that a request could change."""
    broker = world.broker
    partitions = [(one.topic, len(one.batches), one.log_start_offset) for one in broker.partitions.by_name.values() if one.topic != apart_from]
    if apart_from:  # the client may use transactions, so FindCoordinator creates their topic
        partitions = [one for one in partitions if one != ("__transaction_state", 0, 0)]
    return [partitions, len(broker.administration.transfers), *([] if apart_from else [broker.image.version, world.log.end_offset])]


async def answers(world: GroupWorld, client: Client, request: Typed) -> bytes:
    """The responses to a request, also those after a wait."""
    client.send(request.message.api_key, request.version, request.message.encode(request.version))
    found = client.answers()
    for wait_ms in (0, 0, 0, 600, 0, 0, 0):
        world.clock.advance(wait_ms)
        await asyncio.sleep(0)
        found += client.answers()
    client.connection.connection_lost(None)
    return b"".join(found)


@pytest.mark.parametrize("acls", [(), (allow(Resource.TOPIC, "events"), allow(Resource.GROUP, "*"), allow(Resource.TRANSACTIONAL_ID, "*"))])
async def test_generated_requests_neither_change_nor_show_what_acls_protect(acls: tuple[Acl, ...]) -> None:
    world = await world_with(*acls)
    hidden_id = world.broker.image.topics[HIDDEN].topic_id
    before = state(world, "events" if acls else "")
    rng = Random(1)
    answered = count = 0
    for key in [key for key in SERVED if key not in OPEN] * 8:
        topics = world.broker.image.topics
        ids = {name: topics[name].topic_id if name in topics and rng.random() < 0.5 else hidden_id for name in (*STABLE, *SCRATCH, *INTERNAL)}
        request = typed(rng, Known(ids=ids), key, 0)
        response = await answers(world, world.client(), request)
        assert HIDDEN.encode() not in response.replace(hidden_id, b""), request
        assert state(world, "events" if acls else "") == before, request
        count, answered = count + 1, answered + bool(response)
    assert answered > 0.9 * count
    assert acls or not (world.broker.controller.calls or world.broker.transactions.calls)
