"""CreateTopics (key 19)."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import pytest

from broker.serving.topic_settings import DescribedSetting, SettingsView
from broker.settings import TOPIC_SETTINGS
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.create_topics import (
    CreatableReplicaAssignment,
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from tests.unit.handlers.fakes import World


@pytest.mark.parametrize("version", range(2, 8))
async def test_creates_topics_and_returns_their_settings(world: World, version: int) -> None:
    topic = CreatableTopic(name="new", num_partitions=2, replication_factor=1, configs=[CreatableTopicConfig(name="retention.ms", value="1000")])
    response = await world.client().acall(CreateTopicsRequest(topics=[topic]), CreateTopicsResponse, version)
    (result,) = response.topics
    assert (result.name, result.error_code, result.error_message) == ("new", 0, None)
    if version >= 5:
        assert (result.num_partitions, result.replication_factor) == (2, 2)
        configs = {one.name: (one.value, one.config_source) for one in result.configs}
        assert configs["retention.ms"] == ("1000", 1)
        assert configs["cleanup.policy"] == ("delete", 5)
    if version >= 7:
        assert result.topic_id == b"new".ljust(16, b"\0")


async def test_settings_of_many_topics_are_collected_once(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """A response for 1,000 topics held the event loop for 400 ms."""
    described: list[int] = []
    describe = SettingsView.topic

    def counted(view: SettingsView, overrides: Mapping[str, str], names: Iterable[str] | None = None) -> list[DescribedSetting]:
        described.append(len(found := describe(view, overrides, names)))
        return found

    monkeypatch.setattr(SettingsView, "topic", counted)
    configs = [CreatableTopicConfig(name="retention.ms", value="1000")]
    topics = [CreatableTopic(name=f"t{number}", num_partitions=1, replication_factor=1, configs=configs) for number in range(20)]
    response = await world.client().acall(CreateTopicsRequest(topics=topics), CreateTopicsResponse, 7)
    assert described == [sum(not one.internal for one in TOPIC_SETTINGS.values()), *[1] * 20]
    assert all({one.name: one.value for one in topic.configs}["retention.ms"] == "1000" for topic in response.topics)


async def test_each_topic_has_its_own_error(world: World) -> None:
    one = CreatableReplicaAssignment(partition_index=1, broker_ids=[1])
    topics = [
        CreatableTopic(name="events", num_partitions=1, replication_factor=1),
        CreatableTopic(name="bad name", num_partitions=1, replication_factor=1),
        CreatableTopic(name="twice", num_partitions=1, replication_factor=1),
        CreatableTopic(name="twice", num_partitions=1, replication_factor=1),
        CreatableTopic(name="zero", num_partitions=0, replication_factor=1),
        CreatableTopic(name="rf", num_partitions=1, replication_factor=0),
        CreatableTopic(name="both", num_partitions=1, replication_factor=-1, assignments=[one]),
        CreatableTopic(name="gap", num_partitions=-1, replication_factor=-1, assignments=[one]),
        CreatableTopic(name="good", num_partitions=-1, replication_factor=-1),
    ]
    response = await world.client().acall(CreateTopicsRequest(topics=topics), CreateTopicsResponse, 7)
    assert {one.name: one.error_code for one in response.topics} == {
        "events": ErrorCode.TOPIC_ALREADY_EXISTS,
        "bad name": ErrorCode.INVALID_TOPIC_EXCEPTION,
        "twice": ErrorCode.INVALID_REQUEST,
        "zero": ErrorCode.INVALID_PARTITIONS,
        "rf": ErrorCode.INVALID_REPLICATION_FACTOR,
        "both": ErrorCode.INVALID_REQUEST,
        "gap": ErrorCode.INVALID_REPLICA_ASSIGNMENT,
        "good": 0,
    }
    assert all(one.error_message for one in response.topics if one.error_code)


async def test_a_setting_with_null_value_is_passed_to_the_controller(world: World) -> None:
    topic = CreatableTopic(name="new", num_partitions=1, replication_factor=1, configs=[CreatableTopicConfig(name="x", value=None)])
    await world.client().acall(CreateTopicsRequest(topics=[topic], validate_only=True), CreateTopicsResponse, 5)
    ((_, (new,), _, validate_only),) = world.broker.controller.calls
    assert new.configs == {"x": None}
    assert validate_only is True
    assert "new" not in world.broker.image.topics


@pytest.mark.parametrize(
    ("error", "code"),
    [(KafkaError(ErrorCode.NOT_CONTROLLER, "who knows"), ErrorCode.NOT_CONTROLLER), (ValueError("a bug"), ErrorCode.UNKNOWN_SERVER_ERROR)],
)
async def test_an_error_of_the_controller_is_returned_for_every_topic(
    world: World, error: Exception, code: ErrorCode, caplog: pytest.LogCaptureFixture
) -> None:
    world.broker.controller.error = error
    client = world.client()
    topic = CreatableTopic(name="new", num_partitions=1, replication_factor=1)
    response = await client.acall(CreateTopicsRequest(topics=[topic]), CreateTopicsResponse, 7)
    assert [one.error_code for one in response.topics] == [code]
    assert "a bug" not in str(response)
    assert len([one for one in caplog.records if one.exc_info]) == (1 if code == ErrorCode.UNKNOWN_SERVER_ERROR else 0)
    assert not client.transport.closing
