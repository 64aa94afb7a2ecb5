"""DeleteTopics (key 20)."""

from __future__ import annotations

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.delete_topics import DeleteTopicsRequest, DeleteTopicsResponse, DeleteTopicState
from tests.unit.handlers.fakes import World

ID = b"events".ljust(16, b"\0")


@pytest.mark.parametrize("version", range(1, 7))
async def test_deletes_topics_by_name_or_id(world: World, version: int) -> None:
    world.broker.add_topic("other")
    other = world.broker.image.topics["other"].topic_id
    if version >= 6:
        request = DeleteTopicsRequest(topics=[DeleteTopicState(name="events"), DeleteTopicState(name=None, topic_id=other)])
    else:
        request = DeleteTopicsRequest(topic_names=["events", "nope"])
    response = await world.client().acall(request, DeleteTopicsResponse, version)
    if version >= 6:
        assert [(one.name, one.topic_id, one.error_code) for one in response.responses] == [("events", ID, 0), ("other", other, 0)]
        assert world.broker.controller.calls == [("delete", ["events", other], 0)]
    else:
        assert [(one.name, one.error_code) for one in response.responses] == [("events", 0), ("nope", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)]


@pytest.mark.parametrize(("version", "repeated"), [(5, "events"), (6, "events"), (6, None)])
async def test_a_topic_that_is_named_twice_is_not_deleted(world: World, version: int, repeated: str | None) -> None:
    if version >= 6:
        again = DeleteTopicState(name=repeated, topic_id=bytes(16) if repeated else ID)
        request = DeleteTopicsRequest(topics=[DeleteTopicState(name="events"), again])
    else:
        request = DeleteTopicsRequest(topic_names=["events", "events"])
    response = await world.client().acall(request, DeleteTopicsResponse, version)
    assert {one.error_code for one in response.responses} == {ErrorCode.INVALID_REQUEST}
    assert world.broker.controller.calls == []


async def test_a_topic_without_name_and_id_is_refused(world: World) -> None:
    response = await world.client().acall(DeleteTopicsRequest(topics=[DeleteTopicState(name=None)]), DeleteTopicsResponse, 6)
    assert [one.error_code for one in response.responses] == [ErrorCode.INVALID_REQUEST]


async def test_name_together_with_id_and_unknown_ids_are_refused(world: World) -> None:
    topics = [DeleteTopicState(name="events", topic_id=ID), DeleteTopicState(name=None, topic_id=bytes(15) + b"x")]
    response = await world.client().acall(DeleteTopicsRequest(topics=topics), DeleteTopicsResponse, 6)
    assert [one.error_code for one in response.responses] == [ErrorCode.INVALID_REQUEST, ErrorCode.UNKNOWN_TOPIC_ID]
    assert world.broker.controller.calls == []


async def test_delete_topic_enable_false_refuses_all() -> None:
    world = World({"delete.topic.enable": "false"})
    response = await world.client().acall(DeleteTopicsRequest(topic_names=["x"]), DeleteTopicsResponse, 4)
    assert response.responses[0].error_code == ErrorCode.TOPIC_DELETION_DISABLED
